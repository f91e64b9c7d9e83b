// ---- chart

// `from` and `to` are the visible times. `selection` is the interval of the logs; without one, it is the visible one.
const view = { from: 0, to: 1, all: true, chosen: new Set(), selection: null };
let chart, drawing, tip, width = 900, scale, plot;

const defaultRange = () => data.ready ? [Math.max(runRange[0], -Math.max(1000, runRange[1] * 0.03)), Math.max(runRange[1], 1000)] : runRange;
const color = (at, light = 42) => `light-dark(${[light, 66].map((lightness) => `hsl(${HUES[at % HUES.length]} 65% ${lightness}%)`).join(",")})`;
const TIMELINE_KEYS = "Arrow keys pan, plus and minus zoom, and 0 shows the whole run. Shift and the arrow keys move a cursor that reads the heights. Enter shows the logs at the cursor, and [ and ] begin and end the selection there.";
// The share of the visible interval that a click selects on each side of its moment, and the least milliseconds.
const MOMENT_SHARE = 0.02, MIN_MOMENT = 250;

// Time axis intervals of 15 s and more, in seconds, aligned to minutes and hours.
const TIME_STEPS = [15, 30, 60, 120, 300, 600, 1200, 1800, 3600, 7200, 21600, 43200, 86400];
function ticks(from, to, space, timed) {
  const raw = (to - from) / Math.max(2, space);
  const power = 10 ** Math.floor(Math.log10(raw));
  const aligned = timed && raw > 10000 && TIME_STEPS.map((seconds) => seconds * 1000).find((n) => n >= raw);
  const step = aligned || Math.max(1, [1, 2, 5, 10].map((n) => n * power).find((n) => n >= raw));
  const list = [];
  for (let at = Math.ceil(from / step) * step; at <= to && list.length < 100; at += step) list.push(Math.round(at));
  return { list, step };
}

function figure() {
  drawing = s("svg", { role: "group", "aria-label": "Heights, faults, steps and findings over time" });
  tip = h("div", { class: "tip", "aria-hidden": "true" });
  chart = h("div", { class: "chart", tabindex: 0, role: "application", "aria-label": `Timeline. ${TIMELINE_KEYS}` }, drawing, tip);
  const tools = h("div", { class: "tools" },
    h("button", { type: "button", id: "zoom-to-selection", onclick: () => show(...view.selection) }, "Zoom to selection"),
    h("button", { type: "button", onclick: () => zoom(0.5) }, "Zoom in"),
    h("button", { type: "button", onclick: () => zoom(2) }, "Zoom out"),
    h("button", { type: "button", onclick: reset }, "Whole run"));
  chart.addEventListener("keydown", handleTimelineKey);
  followPointer();
  new ResizeObserver(() => { const now = chart.clientWidth; if (now && now !== width) { width = now; draw(); } }).observe(chart);
  window.addEventListener("beforeprint", () => { document.querySelectorAll("details").forEach((element) => { element.open = true; }); draw(); });
  return section("time", "Timeline", chart, tools, h("div", { id: "part-legend" }), h("div", { id: "part-lanes" }),
    h("details", { class: "keys" }, h("summary", {}, "Click a moment, a step, a fault or a finding for its logs, or drag over an interval. More about this chart"), "Each curve is a node's height; a gap means that the node was not observed. ", report.finality && "A dashed curve is a node's finalized height. A cross marks a reorg, and the line below it spans the replaced blocks. ", "A fault's bar is pale until its effect is verified and while it is being reverted; the green line after it is the time to recovery, ± the poll interval. A lane of a series has the colors of the nodes. Double-click to see the whole run. ", TIMELINE_KEYS));
}

function nodeButtons() {
  const toggle = (chosen, at) => {
    if (!chosen.delete(at)) chosen.add(at);
    updatePart("legend", nodeButtons());
    draw();
  };
  return h("div", { class: "legend", role: "group", "aria-label": "Highlight nodes" }, eachNetwork(() => data.nodes.map((node, at) => {
    const { chosen } = view;
    return h("button", { type: "button", "aria-pressed": String(chosen.has(at)), onclick: () => toggle(chosen, at) }, h("span", { class: "swatch", style: `background:${color(at)}` }), qualified(node.name));
  })));
}

function handleTimelineKey(event) {
  const step = (view.to - view.from) / 8;
  const by = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
  if (event.shiftKey && by) { event.preventDefault(); moveCursor(by); return; }
  const cursor = cursorTime(), [from, to] = view.selection ?? [view.from, view.to];
  const act = {
    ArrowLeft: () => pan(-step), ArrowRight: () => pan(step), "+": () => zoom(0.5), "=": () => zoom(0.5), "-": () => zoom(2), 0: reset, Home: reset,
    Enter: () => showLogsAt(event.target, cursor),
    "[": () => select([cursor, to > cursor ? to : view.to]),
    "]": () => select([from < cursor ? from : view.from, cursor]),
  }[event.key];
  // Some layouts need AltGr, which counts as Ctrl and Alt, for the brackets.
  if (act && !event.metaKey && event.ctrlKey === event.altKey) { event.preventDefault(); act(); }
}

function followPointer() {
  let pressed = null;
  chart.addEventListener("pointerdown", (event) => { if (event.button === 0) pressed = { time: pointerTime(event), x: event.clientX, target: event.target }; });
  chart.addEventListener("pointermove", (event) => hover(event, pressed?.time ?? null));
  chart.addEventListener("pointerleave", hideCursor);
  chart.addEventListener("blur", hideCursor);
  chart.addEventListener("dblclick", reset);
  // The browser cancels a touch that scrolls the page.
  window.addEventListener("pointercancel", () => { pressed = null; });
  window.addEventListener("pointerup", (event) => {
    if (!pressed) return;
    const { time, x, target } = pressed;
    pressed = null;
    if (Math.abs(event.clientX - x) < 5) return showLogsAt(target, time);
    logFilter.message = null;
    select([time, pointerTime(event)].sort((a, b) => a - b));
  });
}

// Selects the interval of the step, fault or finding that `element` draws, or else the moment `time`.
function showLogsAt(element, time) {
  const own = element.closest("[data-interval]")?.dataset.interval.split(",").map(Number);
  const margin = own ? Math.max(0, MIN_MOMENT - (own[1] - own[0]) / 2) : Math.max(MIN_MOMENT, (view.to - view.from) * MOMENT_SHARE);
  const [from, to] = own ?? [time, time];
  logFilter.message = null;
  view.selection = [from - margin, to + margin].map(Math.round);
  draw();
  updateLogs(logLines?.find((line) => line.time >= from && line.time <= to + margin && passesFilter(line)));
}

const pointerTime = (event) => {
  const box = drawing.getBoundingClientRect();
  const fraction = (event.clientX - box.left - plot.left) / (plot.right - plot.left);
  return view.from + Math.min(1, Math.max(0, fraction)) * (view.to - view.from);
};
function show(from, to) {
  const min = 200;
  if (to - from < min) { const middle = (from + to) / 2; from = middle - min / 2; to = middle + min / 2; }
  view.from = Math.round(Math.max(runRange[0], from));
  view.to = Math.round(Math.min(runRange[1], to));
  if (view.to - view.from < min) view.to = view.from + min;
  view.all = false;
  draw();
  if (!view.selection) updateLogs();
}
// Selects the interval whose logs are shown; `null` for the visible one. The address has whole milliseconds.
function select(interval) {
  view.selection = interval?.map(Math.round) ?? null;
  draw();
  updateLogs();
}
function zoom(by) {
  const middle = (view.from + view.to) / 2, half = (view.to - view.from) / 2 * by;
  show(middle - half, middle + half);
}
function pan(by) {
  const length = view.to - view.from;
  const from = Math.min(Math.max(runRange[0], view.from + by), Math.max(runRange[0], runRange[1] - length));
  show(from, from + length);
}
function reset() {
  view.all = true;
  select(null);
}
// Selects an interval, and zooms in if it would be too narrow.
function selectAndZoom([from, to]) {
  const margin = Math.max(1.5 * (to - from), 15000);
  view.all = true;
  if (to - from < 0.05 * (runRange[1] - runRange[0]) || from < defaultRange()[0]) show(from - margin, to + margin);
  select([from, to]);
}
function showInterval(interval) {
  clearLogFilter();
  selectAndZoom(interval);
  updateLogs(firstNotableLine());
  chart.scrollIntoView({ block: "start" });
  chart.focus({ preventScroll: true });
}

function hover(event, dragStart) {
  tip.setAttribute("aria-hidden", "true");
  if (scale) inspect(pointerTime(event), dragStart);
}
const cursorTime = () => view.cursor >= view.from && view.cursor <= view.to ? view.cursor : (view.from + view.to) / 2;
// Moves the keyboard cursor, and announces its values to screen readers.
function moveCursor(by) {
  view.cursor = Math.min(view.to, Math.max(view.from, cursorTime() + by * (view.to - view.from) / 50));
  tip.removeAttribute("aria-hidden");
  tip.setAttribute("role", "status");
  inspect(view.cursor, null);
}
function hideCursor() {
  tip.style.display = "none";
  drawing.querySelectorAll(".cursor").forEach((element) => element.remove());
}
function drawCursor(time) {
  drawing.querySelectorAll(".cursor").forEach((element) => element.remove());
  if (time >= view.from && time <= view.to) drawing.append(s("line", { class: "cross cursor", x1: scale(time), x2: scale(time), y1: plot.top, y2: plot.bottom }));
}
function inspect(time, dragStart) {
  const x = scale(time);
  drawCursor(time);
  if (dragStart !== null) {
    const [a, b] = [scale(dragStart), x].sort((one, other) => one - other);
    drawing.append(s("rect", { class: "select cursor", x: a, width: b - a, y: plot.top, height: plot.bottom - plot.top }));
  }
  const lines = [h("b", {}, formatTime(time, (view.to - view.from) / 40)), ...eachNetwork(() => describeMoment(time)).flat()];
  tip.replaceChildren(...lines.map((line) => h("div", {}, line)));
  tip.style.display = "block";
  const right = x > width / 2;
  tip.style.left = right ? "8px" : "auto";
  tip.style.right = right ? "auto" : "8px";
}
// Returns the tooltip's lines about the selected network.
function describeMoment(time) {
  const observed = data.nodes.map((node) => [node.name, heightAt(node, time)]);
  const heights = observed.filter(([, height]) => height !== null).map(([, height]) => height).sort((a, b) => a - b);
  const lines = [networkName && h("b", {}, networkName), unobservedMs(time, time + 1) ? "quorum: not observed" : `quorum at ${valueAt(data.quorum, time) ?? "–"}`];
  if (observed.length <= MAX_TOOLTIP_NODES) lines.push(...observed.map(([name, height]) => `${name}: ${height ?? "not observed"}`));
  else lines.push(`${heights.length} of ${observed.length} nodes: ${heights[0] ?? "–"} to ${heights[heights.length - 1] ?? "–"}`);
  const finalized = data.nodes.map((node) => heightAt({ heights: node.finalized ?? [] }, time)).filter((height) => height !== null);
  if (finalized.length) lines.push(`finalized: ${[...new Set([Math.min(...finalized), Math.max(...finalized)])].join(" to ")}`);
  lines.push(...shownLanes().map((one) => describeLane(one, time)));
  for (const fault of faults) if (time >= fault.planned_ms && time <= (fault.revert_verified_ms ?? faultEnd(fault))) lines.push(`${fault.id}: ${describeFault(fault)}`);
  return lines.filter(Boolean);
}

// Assigns intervals to as few rows as possible. Returns the row of each.
function stack(list, from, to) {
  const ends = [];
  return list.map((item) => {
    let row = ends.findIndex((end) => end <= from(item));
    if (row < 0) row = ends.length;
    ends[row] = to(item);
    return row;
  });
}
// Truncates text to a width in pixels. Returns "" if too little of it would fit.
function truncate(text, space) {
  const letters = Math.floor((space - 8) / 5.8);
  return text.length <= letters ? text : letters >= 8 ? `${text.slice(0, letters - 1)}…` : "";
}

function draw() {
  if (!chart) return;
  if (view.all) [view.from, view.to] = defaultRange();
  const named = width >= 640;
  const left = named ? 132 : 34, right = width - 10;
  scale = (time) => left + (time - view.from) / (view.to - view.from) * (right - left);
  const parts = [], lanes = [];
  let y = 8, top;
  eachNetwork(() => {
    const drawn = drawNetwork(y, { named, left, right, parts, lanes });
    y = drawn.bottom;
    top ??= drawn.top;
  });

  // Time axis.
  plot = { left, right, top: 8, bottom: y };
  const axis = ticks(view.from, view.to, (right - left) / 90, true);
  for (const time of axis.list) {
    parts.unshift(s("line", { class: "axis", x1: scale(time), x2: scale(time), y1: top, y2: y, opacity: 0.35 }));
    parts.push(s("text", { x: Math.min(scale(time), right - 16), y: y + 14, "text-anchor": "middle" }, formatTime(time, axis.step)));
  }
  if (view.selection && view.selection[1] > view.from && view.selection[0] < view.to) {
    const [a, b] = view.selection.map((time) => Math.min(right, Math.max(left, scale(time))));
    parts.unshift(s("rect", { class: "selection", x: a, width: Math.max(1, b - a), y: 2, height: y - 2 }));
  }
  document.getElementById("zoom-to-selection").disabled = !view.selection;
  y += 22;
  drawing.setAttribute("viewBox", `0 0 ${width} ${y}`);
  drawing.setAttribute("height", y);
  preserveView(drawing, () => drawing.replaceChildren(...parts, ...lanes));
  eachNetwork(bands);
  saveView();
}

// Draws the selected network's part of the timeline below `y`. Returns where its heights begin, and where it ends.
function drawNetwork(y, { named, left, right, parts, lanes }) {
  const inside = (from, to) => to >= view.from && from <= view.to;
  const clip = (from, to) => [Math.max(scale(from), left), Math.min(scale(to), right)];
  if (networkName) {
    if (networkIndex) parts.push(s("line", { class: "stall", x1: 0, x2: width, y1: y, y2: y }));
    parts.push(s("text", { class: "network-name", x: 8, y: y + 17 }, networkName));
    y += 26;
  }
  const label = (text, at) => parts.push(named
    ? s("text", { class: "name", x: left - 8, y: at, "text-anchor": "end" }, text.length > 20 ? `${text.slice(0, 19)}…` : text, title(text))
    : s("text", { class: "name", x: left, y: at - 14 }, text, title(text)));
  const row = (height, gap) => { const at = y + (named ? 0 : 13); y = at + height + gap; return at; };

  // Findings.
  if (report.findings.length) {
    const at = row(12, 6);
    label("findings", at + 10);
    report.findings.forEach((finding, index) => {
      if (!inside(finding.since_ms, finding.since_ms)) return;
      const x = scale(finding.since_ms);
      const caption = `${finding.code}${finding.node ? ` on ${finding.node}` : ""}, ${formatMoment(finding.since_ms)}`;
      lanes.push(s("path", { class: `mark ${severity(finding.class) === "warn" ? "warn" : ""}`, d: `M${x} ${at + 12}l-6 -11h12z`, tabindex: 0, role: "button", "aria-label": caption,
        "data-interval": findingInterval(finding, index) }, title(caption)));
      // There is only space for a label if there is a single finding.
      if (report.findings.length > 1) return;
      const alignEnd = x > (left + right) / 2;
      lanes.push(s("text", { class: "inner", x: x + (alignEnd ? -10 : 10), y: at + 10, "text-anchor": alignEnd ? "end" : "start" }, truncate(caption, (alignEnd ? x - left : right - x) - 10)));
    });
  }

  // Heights.
  const top = row(0, 0), tall = networkName ? 120 : 150, bottom = top + tall;
  y = bottom + 10;
  const visible = (piece) => {
    const points = [];
    let before = null;
    for (let i = 0; i < piece.length; i += 2) {
      const height = piece[i + 1] || floor;
      const point = [piece[i], height];
      if (point[0] < view.from) { before = [view.from, point[1]]; continue; }
      if (before) { points.push(before); before = null; }
      if (point[0] > view.to) { if (points.length) points.push([view.to, points[points.length - 1][1]]); break; }
      points.push(point);
    }
    if (before && piece[piece.length - 2] >= view.from) points.push(before);
    return points;
  };
  const curves = data.nodes.map((node) => node.heights.map(visible));
  const finalized = data.nodes.map((node) => (node.finalized ?? []).map(visible));
  let low = Infinity, high = -Infinity;
  for (const curve of [...curves, ...finalized]) for (const piece of curve) for (const [, value] of piece) { low = Math.min(low, value); high = Math.max(high, value); }
  if (low === Infinity) { low = 0; high = 1; }
  if (high - low < 4) high = low + 4;
  const up = (value) => bottom - 4 - (value - low) / (high - low) * (tall - 12);
  for (const value of ticks(low, high, tall / 45).list) {
    parts.push(s("line", { class: "axis", x1: left, x2: right, y1: up(value), y2: up(value), opacity: 0.5 }));
    parts.push(s("text", { x: left - 5, y: up(value) + 4, "text-anchor": "end" }, String(value)));
  }
  if (named) parts.push(s("text", { class: "name", x: 8, y: top + 10 }, "height"));
  for (const fault of faults) {
    if (!inside(injection(fault), faultEnd(fault))) continue;
    const [a, b] = clip(injection(fault), faultEnd(fault));
    parts.push(s("rect", { class: "shade", x: a, width: Math.max(1, b - a), y: top, height: tall }));
  }
  for (const [gapStart, gapEnd] of data.unobserved) {
    if (!inside(gapStart, gapEnd)) continue;
    const [a, b] = clip(gapStart, gapEnd);
    const caption = `not observed for ${formatDuration(gapEnd - gapStart)}`;
    parts.push(s("rect", { class: "gap", x: a, width: Math.max(1, b - a), y: top, height: tall }, title(caption)));
    parts.push(s("text", { class: "name", x: (a + b) / 2, y: top + 30, "text-anchor": "middle" }, truncate(caption, b - a)));
  }
  for (const [name, time] of [["ready", data.ready ? 0 : null], ["settling", data.settling], ["teardown", data.teardown]]) {
    if (time === null || !inside(time, time)) continue;
    parts.push(s("line", { class: "cross", x1: scale(time), x2: scale(time), y1: top, y2: bottom, "stroke-dasharray": "2 3" }));
    const alignEnd = scale(time) > right - 50;
    // Skip the teardown label if it is close to settling. It goes at the bottom, because the curves end at the top.
    if (name === "teardown" && data.settling !== null && scale(time) - scale(data.settling) < 60) continue;
    parts.push(s("text", { x: scale(time) + (alignEnd ? -3 : 3), y: name === "teardown" ? bottom - 5 : top + 10, "text-anchor": alignEnd ? "end" : "start" }, name));
  }
  curves.forEach((curve, at) => {
    const state = view.chosen.size ? (view.chosen.has(at) ? "chosen" : "dim") : "";
    for (const piece of [...curve, ...finalized[at]]) {
      if (!piece.length) continue;
      const path = piece.map(([time, value], i) => i ? `H${round(scale(time), 1)}V${round(up(value), 1)}` : `M${round(scale(time), 1)} ${round(up(value), 1)}`).join("");
      parts.push(s("path", { class: `curve ${state}${curve.includes(piece) ? "" : " finalized"}`, d: piece.length === 1 ? `${path}h2` : path, stroke: color(at) }));
    }
    for (const [time, height, depth, merged] of data.nodes[at].reorgs ?? []) {
      if (!inside(time, time)) continue;
      const caption = `reorg on ${data.nodes[at].name} at ${formatTime(time)}: ${count(depth, "block")} replaced from height ${height}${merged > 1 ? `; the deepest of ${merged}` : ""}`;
      const [from, to] = [height - 1, height - 1 + depth].map((value) => round(up(Math.min(high, Math.max(low, value))), 1));
      lanes.push(s("path", { class: `curve reorg ${state}`, d: `M${round(scale(time), 1)} ${from}V${to}m-4 -4l8 8m0 -8l-8 8`, stroke: color(at), tabindex: 0, role: "img", "aria-label": caption }, title(caption)));
    }
  });
  if (data.quorum.length) {
    const path = observedIntervals(data.quorum[0], data.teardown ?? data.end).map(([from, to]) => {
      const start = Math.max(from, view.from), stop = Math.min(to, view.to);
      const first = valueAt(data.quorum, start);
      if (start >= stop || first === null) return "";
      const steps = [];
      for (let i = 0; i < data.quorum.length; i += 2) {
        const time = data.quorum[i];
        if (time > start && time < stop) steps.push(`H${round(scale(time), 1)}V${round(up(data.quorum[i + 1]), 1)}`);
      }
      return `M${round(scale(start), 1)} ${round(up(Math.max(low, first)), 1)}${steps.join("")}H${round(scale(stop), 1)}`;
    }).join("");
    if (path) parts.push(s("path", { class: "quorum", d: path }, title("quorum height")));
  }
  // Label the longest stall with its duration.
  const stall = data.longest_stall;
  const usual = quantile(intervals(() => true), 0.5) ?? 0;
  if (stall && stall[1] > Math.max(900, 4 * usual) && inside(stall[0], stall[0] + stall[1])) {
    const [a, b] = clip(stall[0], stall[0] + stall[1]);
    // The area below the curve is empty, so the label goes there.
    const level = Math.min(bottom - 20, up(valueAt(data.quorum, stall[0]) ?? low) + 12);
    const caption = truncate(`${unobservedMs(stall[0], stall[0] + stall[1]) ? "height unchanged after" : "no block for"} ${formatDuration(stall[1])}`, b - a + 60);
    parts.push(s("path", { class: "stall", d: `M${a} ${level - 4}v8M${a} ${level}H${b}M${b} ${level - 4}v8` }));
    if (caption) parts.push(s("text", { class: "name", x: (a + b) / 2, y: level + 14, "text-anchor": "middle" }, caption));
  }
  parts.push(s("line", { class: "axis", x1: left, x2: right, y1: bottom, y2: bottom }));
  // Mark findings that have a height at that height.
  for (const finding of report.findings.slice(0, 50)) {
    if (finding.height === null || finding.height < low || finding.height > high) continue;
    // A finding about a period, such as a missed deadline, has the height at its end.
    const reached = data.quorum.find((_, at) => at % 2 === 0 && data.quorum[at + 1] >= finding.height);
    const time = finding.step === undefined ? finding.since_ms : Math.max(finding.since_ms, reached ?? -Infinity);
    if (inside(time, time)) parts.push(s("circle", { class: `ring ${severity(finding.class) === "warn" ? "warn" : ""}`, cx: scale(time), cy: up(finding.height), r: 7 }, title(`${finding.code} ${findingLocation(finding)}`)));
  }

  // Faults: one lane each, or shared lanes if there are many.
  const shown = faults.filter((fault) => inside(fault.planned_ms, laneEnd(fault)));
  const many = shown.length > 24;
  const rows = many ? stack(shown, (fault) => fault.planned_ms, (fault) => laneEnd(fault) + 1) : shown.map((_, at) => at);
  const first = y;
  const pitch = named ? 20 : 30;
  shown.forEach((fault, at) => {
    const middle = first + rows[at] * pitch + (named ? 8 : 20);
    if (!many) label(fault.id, middle + 4);
    lanes.push(lane(fault, middle, clip, inside, right));
  });
  if (shown.length) {
    if (many) label("faults", first + 11);
    y = first + (Math.max(...rows) + 1) * pitch + 6;
  }

  // Series, each with its own scale.
  for (const series of shownLanes()) {
    const at = y + 14, height = 56;
    y = at + height + 10;
    for (const fault of faults) {
      if (!inside(injection(fault), faultEnd(fault))) continue;
      const [a, b] = clip(injection(fault), faultEnd(fault));
      parts.push(s("rect", { class: "shade", x: a, width: Math.max(1, b - a), y: at, height }));
    }
    parts.push(drawLane(series, { named, left, right, top: at, height }));
  }

  // Distribution of versions and of voting power over time.
  for (const [name, changes] of [["versions", versions()], ["validators", data.validators.map(([time, set]) => [time, Object.entries(set)])]]) {
    if (changes.length < 2) continue;
    const at = row(16, 8);
    label(name, at + 12);
    stackedBand(lanes, name, changes, at, clip, inside);
  }

  // Steps.
  const steps = report.steps.filter((step) => step.began_ms !== null && inside(step.began_ms, stepEnd(step)));
  if (steps.length) {
    const placed = stack(steps, (step) => step.began_ms, (step) => stepEnd(step));
    const at = row(17 * (Math.max(...placed) + 1), 8);
    label("steps", at + 11);
    steps.forEach((step, index) => {
      const [a, b] = clip(step.began_ms, stepEnd(step));
      const state = stepState(step);
      const caption = `${step.index + 1}. ${step.title}: ${state}, ${formatTime(step.began_ms)} to ${formatTime(step.ended_ms)}${step.observed ? `; ${step.observed}` : ""}`;
      lanes.push(s("rect", { class: `step ${step.state} ${step.index % 2 ? "odd" : ""}`, x: a, width: Math.max(1.5, b - a), y: at + placed[index] * 17, height: 15, tabindex: 0, role: "button", "aria-label": caption, "data-interval": [step.began_ms, stepEnd(step)] }, title(caption)));
      const inner = truncate(`${step.index + 1}. ${step.title}`, b - a) || (b - a > 14 ? String(step.index + 1) : "");
      if (inner) lanes.push(s("text", { class: "inner", x: a + 4, y: at + placed[index] * 17 + 11 }, inner));
    });
  }

  // Load: accepted and rejected transactions per second.
  if (data.load.length > 1) {
    const deltas = [];
    for (let i = 1; i < data.load.length; i++) {
      const [one, next] = [data.load[i - 1], data.load[i]];
      if (next.id === one.id && next.at > one.at) deltas.push([one.at, next.at, next.accepted - one.accepted, next.refused - one.refused]);
    }
    const max = Math.max(1e-9, ...deltas.map(([from, to, accepted, refused]) => (accepted + refused) / (to - from)));
    const at = row(30, 8);
    label("load", at + 18);
    for (const [from, to, accepted, refused] of deltas) {
      if (!inside(from, to)) continue;
      const [a, b] = clip(from, to);
      const size = (number) => number / (to - from) / max * 28;
      const caption = `${round(accepted * 1000 / (to - from), 1)} accepted, ${round(refused * 1000 / (to - from), 1)} rejected per second`;
      lanes.push(s("rect", { class: "accepted", x: a, width: Math.max(0.5, b - a - 0.5), y: at + 30 - size(accepted), height: size(accepted) }, title(caption)));
      if (refused) lanes.push(s("rect", { class: "rejected", x: a, width: Math.max(0.5, b - a - 0.5), y: at + 30 - size(accepted) - size(refused), height: size(refused) }, title(caption)));
    }
  }
  return { top, bottom: y };
}

// Draws a fault's five states and its recovery.
function lane(fault, middle, clip, inside, right) {
  const times = [fault.planned_ms, fault.injected_ms, fault.verified_ms, fault.reverted_ms, fault.revert_verified_ms];
  const noEffect = fault.injected_ms !== null && fault.verified_ms === null && data.progress !== "live";
  const recoveredAt = recovered(fault);
  const state = fault.skipped ? "skipped" : fault.revert_verified_ms !== null ? "reverted" : fault.verified_ms !== null ? "active" : "pending";
  const caption = [`${fault.id}: ${describeFault(fault)}`, ...["planned", "injected", "verified", "reverted", "revert verified"].map((name, i) => `${name} ${formatTime(times[i])}`),
    (fault.manual_heal_ms ?? null) !== null && `healed manually ${formatTime(fault.manual_heal_ms)}`,
    ...Object.entries(fault.dropped ?? {}).map(([node, time]) => `dropped on ${node} ${formatTime(time)}: its pod or container was replaced`),
    fault.recovery_ms !== null && `recovered after ${formatDuration(fault.recovery_ms)} ± ${formatDuration(data.poll)}`, fault.skipped && `skipped: ${fault.skipped}`].filter(Boolean).join("\n");
  const group = s("g", { tabindex: 0, role: "button", "aria-label": caption.replaceAll("\n", ", "), "data-interval": [fault.planned_ms, laneEnd(fault)], "data-lane": fault.id, "data-state": state }, title(caption));
  const bar = (kind, from, to, height) => {
    if (from === null || to === null || !inside(from, to)) return;
    const [a, b] = clip(from, to);
    group.append(s("rect", { class: kind, x: a, width: Math.max(1.5, b - a), y: middle - height / 2, height }));
  };
  const end = faultEnd(fault);
  bar("planned", fault.planned_ms, fault.injected_ms ?? end, 12);
  if (fault.injected_ms !== null) bar("injected", fault.injected_ms, fault.verified_ms ?? end, 15);
  if (fault.verified_ms !== null) bar("verified", fault.verified_ms, end, 15);
  if (fault.reverted_ms !== null && fault.revert_verified_ms !== null) bar("reverting", fault.reverted_ms, fault.revert_verified_ms, 15);
  let free = clip(end, fault.revert_verified_ms ?? end)[1];
  if (recoveredAt !== null && inside(fault.revert_verified_ms, recoveredAt + data.poll)) {
    const [a, b] = clip(fault.revert_verified_ms, recoveredAt);
    const [c, d] = clip(Math.max(fault.revert_verified_ms, recoveredAt - data.poll), recoveredAt + data.poll);
    group.append(s("path", { class: "recovering", d: `M${a} ${middle}H${b}M${c} ${middle - 3}V${middle + 3}M${d} ${middle - 3}V${middle + 3}M${b} ${middle - 6}V${middle + 6}` }));
    free = Math.max(free, b, d);
  }
  // Put the label inside the bar, or after it if more text fits there.
  const [from, to] = clip(onset(fault), end);
  const description = describeFault(fault);
  if (inside(onset(fault), end)) {
    const within = truncate(description, to - from);
    const after = truncate(`${description}${recoveredAt === null ? "" : `, recovered after ${formatDuration(fault.recovery_ms)}`}`, right - free - 6);
    if (within === description || within.length > after.length) group.append(s("text", { class: "inner on", x: from + 4, y: middle + 4 }, within));
    else if (after) group.append(s("text", { class: "inner", x: free + 6, y: middle + 4 }, after));
  }
  for (const time of Object.values(fault.dropped ?? {})) {
    if (!inside(time, time)) continue;
    const [a] = clip(time, time);
    group.append(s("path", { class: "no-effect", d: `M${a} ${middle - 8}v16` }));
  }
  if (noEffect) {
    const [a] = clip(fault.injected_ms, fault.injected_ms);
    group.append(s("path", { class: "no-effect", d: `M${a} ${middle - 5}l10 10m0 -10l-10 10` }));
  }
  return group;
}

// Returns the number of nodes per version after each change.
function versions() {
  const changes = data.nodes.flatMap((node, at) => node.versions.map(([time, version]) => [time, at, version])).sort((a, b) => a[0] - b[0]);
  if (new Set(changes.map(([, , version]) => version)).size < 2) return [];
  const now = new Map();
  const list = [];
  for (const [time, at, version] of changes) {
    now.set(at, version);
    const counts = new Map();
    for (const one of now.values()) counts.set(one, (counts.get(one) ?? 0) + 1);
    if (list.length && list[list.length - 1][0] === time) list.pop();
    list.push([time, [...counts].sort(([a], [b]) => a < b ? -1 : 1)]);
  }
  return list;
}
// Draws a stacked band: in each interval, a part's height is proportional to its share of the total.
function stackedBand(lanes, name, changes, y, clip, inside) {
  const keys = [...new Set(changes.flatMap(([, parts]) => parts.map(([key]) => key)))].sort();
  const node = (key) => data.nodes.findIndex((one) => one.name === key);
  const hue = (key) => name === "validators" && node(key) >= 0 ? node(key) : keys.indexOf(key);
  let lastLabel = "";
  changes.forEach(([from, parts], at) => {
    const to = changes[at + 1]?.[0] ?? data.teardown ?? data.end;
    if (!inside(from, to) || to <= from) return;
    const [a, b] = clip(from, to);
    const all = parts.reduce((sum, [, amount]) => sum + amount, 0) || 1;
    const caption = parts.map(([key, amount]) => name === "versions" ? `${key} on ${count(amount, "node")}` : `${key} ${amount}`).join(", ");
    const group = s("g", { tabindex: 0, role: "img", "aria-label": `${name} from ${formatTime(from)}: ${caption}` }, title(`${formatTime(from)} to ${formatTime(to)}: ${caption}`));
    let top = y;
    for (const [key, amount] of parts) {
      const high = 16 * amount / all;
      group.append(s("rect", { x: a, width: Math.max(1, b - a), y: top, height: high, fill: color(hue(key), 62), opacity: 0.75 }));
      top += high;
    }
    const short = name === "versions" ? parts.map(([key]) => key).join(" + ") : `${count(parts.length, "validator")}, power ${all}`;
    const text = truncate(short, b - a);
    if (text && text !== lastLabel) group.append(s("text", { class: "inner", x: a + 4, y: y + 12 }, text));
    lastLabel = text || lastLabel;
    lanes.push(group);
  });
}
