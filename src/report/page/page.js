"use strict";
// Output from nodes and other programs is always inserted as text, never as markup.
(() => {
  const NS = "http://www.w3.org/2000/svg";
  const HUES = [214, 28, 150, 330, 262, 190, 50, 0, 100, 300];
  const MAX_TOOLTIP_NODES = 12;
  const MAX_HISTOGRAMS = 30;
  let data, report, faults, injectedFaults, highest, runRange;

  // ---- DOM helpers

  function populate(element, attributes, children) {
    for (const [name, value] of Object.entries(attributes || {})) {
      if (value === null || value === undefined || value === false) continue;
      if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
      else element.setAttribute(name, value === true ? "" : value);
    }
    element.append(...children.flat(9).filter((child) => child !== null && child !== undefined && child !== false));
    return element;
  }
  const h = (tag, attributes, ...children) => populate(document.createElement(tag), attributes, children);
  const s = (tag, attributes, ...children) => populate(document.createElementNS(NS, tag), attributes, children);
  const title = (text) => s("title", {}, text);
  const section = (id, name, ...rest) => h("section", { id, "aria-label": name }, h("h2", {}, name), rest);

  // ---- formatting

  const round = (value, digits) => Number(value.toFixed(digits));
  function formatDuration(ms) {
    if (ms === null || ms === undefined) return "–";
    const size = Math.abs(ms);
    if (size < 1000) return `${Math.round(ms)} ms`;
    if (size < 120000) return `${round(ms / 1000, size < 10000 ? 2 : 1)} s`;
    return `${Math.floor(size / 60000) * Math.sign(ms)} min ${Math.round((size % 60000) / 1000)} s`;
  }
  function formatTime(ms, step) {
    if (ms === null || ms === undefined) return "–";
    const digits = step && step < 1000 ? (step < 100 ? 2 : 1) : step ? 0 : 1;
    const size = Math.abs(ms);
    const sign = ms < 0 ? "−" : "";
    if (size < 100000) return `${sign}${(size / 1000).toFixed(digits)} s`;
    const minutes = Math.floor(size / 60000);
    return `${sign}${minutes}:${((size % 60000) / 1000).toFixed(digits).padStart(digits ? 3 + digits : 2, "0")}`;
  }
  const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);
  const count = (number, noun) => `${number} ${noun}${number === 1 ? "" : "s"}`;
  const spaced = (text) => text.replaceAll("-", " ");
  function formatNames(list) {
    return list.length > 6 ? `${list.slice(0, 5).join(", ")} and ${list.length - 5} more` : list.join(", ");
  }
  const formatUtc = (ms) => new Date(data.wall + ms).toISOString().replace("T", " ").slice(0, 23) + " UTC";
  const severity = (verdict) => verdict === "passed" ? "good" : ["infrastructure", "interrupted", "inconclusive"].includes(verdict) ? "warn" : "bad";
  const findingLocation = (finding) => [finding.node && `on ${finding.node}`, finding.height !== null && `at height ${finding.height}`].filter(Boolean).join(" ");
  const describeFault = (fault) => data.fault_descriptions[fault.id] ?? `${fault.kind} on ${formatNames(fault.targets)}`;

  // ---- time series, as flattened (time, value) pairs

  function valueAt(flat, time) {
    let low = 0, high = flat.length / 2 - 1, found = null;
    while (low <= high) {
      const middle = (low + high) >> 1;
      if (flat[2 * middle] <= time) { found = flat[2 * middle + 1]; low = middle + 1; } else high = middle - 1;
    }
    return found;
  }
  function heightAt(node, time) {
    for (const piece of node.heights) {
      const last = piece[piece.length - 2];
      if (time >= piece[0] && time <= last + 1500) return valueAt(piece, time);
    }
    return null;
  }
  // Returns the intervals in which enough nodes were observed to know the quorum height.
  function observedIntervals(from, to) {
    const list = [];
    for (const [gapStart, gapEnd] of data.unobserved) {
      if (gapStart > from) list.push([from, Math.min(gapStart, to)]);
      from = Math.max(from, gapEnd);
    }
    return from < to ? [...list, [from, to]] : list;
  }
  // Returns for how many milliseconds of an interval the quorum height was unknown.
  const unobservedMs = (from, to) => data.unobserved.reduce((sum, [gapStart, gapEnd]) => sum + Math.max(0, Math.min(to, gapEnd) - Math.max(from, gapStart)), 0);

  const onset = (fault) => fault.verified_ms ?? fault.injected_ms ?? fault.planned_ms;
  const faultEnd = (fault) => fault.reverted_ms ?? fault.revert_verified_ms ?? data.teardown ?? data.end;
  const recovered = (fault) => fault.recovery_ms === null || fault.revert_verified_ms === null ? null : fault.revert_verified_ms + fault.recovery_ms;
  const stepEnd = (step) => step.ended_ms ?? data.teardown ?? data.end;
  const laneEnd = (fault) => Math.max(faultEnd(fault), fault.revert_verified_ms ?? 0, recovered(fault) ?? 0);

  // The height at which a node without a block is drawn.
  let floor = 0;
  // Sets the page data, initially and after each update.
  function setData(next) {
    data = next;
    report = data.report;
    faults = report.faults.filter((fault) => fault.planned_ms !== null);
    // Upgrade batches have their own table.
    injectedFaults = faults.filter((fault) => fault.kind !== "upgrade");
    runRange = [data.start, Math.max(data.end, data.start + 1)];
    // The maximum height across all nodes, over time.
    const points = [];
    for (const node of data.nodes) for (const piece of node.heights)
      for (let i = 0; i < piece.length; i += 2) points.push([piece[i], piece[i + 1]]);
    points.sort((a, b) => a[0] - b[0]);
    // Nodes report 0 before their first block, whatever the chain's initial height is.
    floor = points.reduce((min, [, height]) => height > 0 ? Math.min(min, height) : min, Infinity);
    floor = floor === Infinity ? 0 : floor - 1;
    highest = [];
    let max = -1;
    for (const [time, height] of points) if (height > max) { max = height; highest.push(time, height); }
  }

  // ---- header: verdict and summary

  function verdict() {
    const confirmed = report.findings.filter((finding) => finding.code !== "run/incomplete");
    if (data.progress === "finished") return [spaced(report.verdict), severity(report.verdict)];
    const soFar = confirmed.length ? `, so far ${spaced(confirmed[0].class)}` : "";
    if (data.progress === "incomplete") return [`incomplete${soFar}`, confirmed.length ? severity(confirmed[0].class) : "warn"];
    return [`${data.phase ?? "preparing"}${soFar}`, confirmed.length ? severity(confirmed[0].class) : "live"];
  }
  // Reports a recovery only if the network recovered from every fault.
  function recoverySummary() {
    const real = injectedFaults.filter((fault) => !fault.skipped);
    const open = real.filter((fault) => fault.recovery_ms === null).map((fault) => fault.id);
    if (open.length) return `, no recovery from ${formatNames(open)} ${data.progress === "live" ? "yet" : "observed"}`;
    return real.length ? `, the network recovered within ${formatDuration(Math.max(...real.map((fault) => fault.recovery_ms)))}` : "";
  }
  function summary() {
    const first = report.findings[0];
    if (first) {
      const more = report.findings.length - 1;
      return [h("a", { href: "#finding-0" }, capitalize(data.titles[first.code] ?? first.code)), ` ${findingLocation(first)}, ${formatTime(first.since_ms)} after ready`,
        first.faults.length ? ` while ${formatNames(first.faults)} ${first.faults.length === 1 ? "was" : "were"} active` : "", more ? `; and ${count(more, "more finding")}.` : "."];
    }
    const done = report.steps.filter((step) => step.state === "ok").length;
    const parts = [`${done} of ${count(report.steps.length, "step")} ${data.progress === "live" ? "done" : "passed"}`];
    if (injectedFaults.length) parts.push(`${count(injectedFaults.length, "fault")}${recoverySummary()}`);
    return `${parts.join("; ")}; no findings.`;
  }
  function head() {
    const last = data.quorum.length ? data.quorum[data.quorum.length - 1] : 0;
    const { compared, total } = report.coverage;
    const stall = data.longest_stall && injectedFaults.find((fault) => onset(fault) < data.longest_stall[0] + data.longest_stall[1] && faultEnd(fault) > data.longest_stall[0]);
    const cards = [
      [String(last), "quorum height", "height"],
      [data.longest_stall ? formatDuration(data.longest_stall[1]) : "–", `longest stall${stall ? `, during ${stall.id}` : ""}`],
      [total ? `${Math.min(100, Math.floor(100 * compared / total))} %` : "–", `of heights compared between nodes (${compared} of ${total})`],
      [String(injectedFaults.length), injectedFaults.length === 1 ? "fault" : "faults"],
      [String(report.findings.length), report.findings.length === 1 ? "finding" : "findings"],
      [formatDuration((data.teardown ?? data.end) - (data.ready ? 0 : data.start)), data.ready ? data.progress === "live" ? "since ready" : "from ready to the end" : data.progress === "live" ? "since the start; not ready yet" : "total; never ready"],
    ];
    const [status, kind] = verdict();
    return h("div", {},
      h("div", { class: "top" }, h("span", { class: `badge ${kind}`, id: "verdict" }, status), h("h1", {}, data.scenario)),
      h("p", { class: "lead" }, summary()),
      data.description && h("p", { class: "soft" }, `Scenario: ${data.description}`),
      h("div", { class: "cards" }, cards.map(([value, name, id]) => h("div", { class: "card" }, h("b", { id }, value), h("span", {}, name)))));
  }

  // ---- active faults and manual healing

  let healStatus = null, disconnected = false;
  function activeFaults() {
    if (data.progress !== "live") return null;
    const on = injectedFaults.filter((fault) => onset(fault) !== null && !fault.skipped && fault.revert_verified_ms === null && fault.kind !== "restart");
    const rows = on.map((fault) => {
      const ending = fault.reverted_ms !== null || (fault.manual_heal_ms ?? null) !== null;
      return h("li", {}, h("span", {}, h("b", {}, fault.id), ` ${describeFault(fault)}, since ${formatTime(onset(fault))}`),
        ending ? h("span", { class: "soft" }, "reverting") : h("button", { type: "button", class: "heal", "data-fault": fault.id, onclick: () => confirmHeal(fault) }, "Heal"));
    });
    return h("section", { id: "active-faults", class: "card", "aria-label": "Active faults" },
      rows.length ? h("ul", {}, rows) : h("p", { class: "soft" }, "No active faults."), healStatus && h("p", { class: "warn", role: "status" }, healStatus),
      disconnected && h("p", { class: "warn", role: "status", id: "lost" }, "Connection to trialnet lost. Showing the last received data while reconnecting."));
  }
  function confirmHeal(fault) {
    const close = () => dialog.remove();
    const dialog = h("dialog", { "aria-labelledby": "confirm-heal", onclose: close },
      h("h3", { id: "confirm-heal" }, `Heal ${fault.id} now?`),
      h("p", {}, `This reverts the fault early: ${describeFault(fault)}. The run continues, and its report records the manual heal. Expectations that need the fault to be active, such as a halt, become inconclusive.`),
      h("div", { class: "tools" },
        h("button", { type: "button", autofocus: true, onclick: close }, "Cancel"),
        h("button", { type: "button", class: "confirm", onclick: () => { close(); heal(fault.id); } }, "Heal now")));
    document.body.append(dialog);
    dialog.showModal();
  }
  async function heal(id) {
    const setStatus = (text) => { healStatus = text; updatePart("active-faults", activeFaults()); };
    setStatus(`Healing ${id}…`);
    try {
      const response = await fetch(`heal/${encodeURIComponent(id)}`, { method: "POST" });
      const reply = await response.json();
      setStatus(reply.Err ? `${id} was not healed: ${reply.Err}.` : `${id} was healed manually.`);
    } catch (error) {
      setStatus(`${id} was not healed: ${error.message}.`);
    }
  }

  // ---- findings

  function findings() {
    const list = report.findings.map((finding, at) => {
      const rows = [
        // An infrastructure error has no expected state, only a message.
        finding.expected && ["expected", finding.expected], [finding.expected ? "observed" : "error", finding.observed],
        ["since", `${formatTime(finding.since_ms)} after ready`],
        ["faults", finding.faults.length ? finding.faults.join(", ") : "none"],
        finding.step !== undefined && finding.step !== null && ["step", `${finding.step + 1}. ${report.steps[finding.step]?.title ?? ""}`],
      ].filter(Boolean);
      return h("div", { class: `card finding ${severity(finding.class) === "warn" ? "warn" : ""}`, id: `finding-${at}`, tabindex: -1 },
        h("h3", {}, capitalize(data.titles[finding.code] ?? finding.code), " ", h("span", { class: "soft" }, findingLocation(finding))),
        h("p", { class: "soft" }, h("code", {}, finding.code), `, ${spaced(finding.class)}`),
        h("dl", {}, rows.map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)])),
        h("div", { class: "tools" }, h("button", { type: "button", onclick: () => zoomTo(finding.since_ms) }, "Show in timeline")),
        (data.excerpts[at] ?? []).map((log) => h("details", { open: at === 0 },
          h("summary", {}, log.file, h("span", { class: "soft" }, log.timed ? ", around the finding" : ", last lines")),
          h("pre", { tabindex: 0 }, log.lines.join("\n")))),
        data.progress !== "live" && at >= data.excerpted && h("p", { class: "soft" }, `Logs are shown for the first ${data.excerpted} findings only; all logs are in logs/ in the run directory.`),
      );
    });
    return list.length ? section("findings", "Findings", list) : null;
  }

  // ---- chart

  const view = { from: 0, to: 1, all: true, lag: false, chosen: new Set() };
  let chart, drawing, tip, width = 900, scale, plot;

  const defaultRange = () => data.ready ? [Math.max(runRange[0], -Math.max(1000, runRange[1] * 0.03)), Math.max(runRange[1], 1000)] : runRange;
  const color = (at, light) => {
    const dark = matchMedia("(prefers-color-scheme: dark)").matches && !matchMedia("print").matches;
    return `hsl(${HUES[at % HUES.length]} 65% ${dark ? 66 : light ?? 42}%)`;
  };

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
    chart = h("div", { class: "chart", tabindex: 0, role: "application", "aria-label": "Timeline. Arrow keys pan, plus and minus zoom, 0 resets the zoom. Shift and the arrow keys move a cursor that reads the heights." }, drawing, tip);
    const lagging = h("button", { type: "button", "aria-pressed": "false", onclick: () => { view.lag = !view.lag; lagging.setAttribute("aria-pressed", view.lag); draw(); } }, "Show lag");
    const tools = h("div", { class: "tools" },
      h("button", { type: "button", onclick: () => zoom(0.5) }, "Zoom in"),
      h("button", { type: "button", onclick: () => zoom(2) }, "Zoom out"),
      h("button", { type: "button", onclick: reset }, "Reset zoom"), lagging);
    chart.addEventListener("keydown", (event) => {
      const step = (view.to - view.from) / 8;
      const by = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
      if (event.shiftKey && by) { event.preventDefault(); moveCursor(by); return; }
      const act = { ArrowLeft: () => pan(-step), ArrowRight: () => pan(step), "+": () => zoom(0.5), "=": () => zoom(0.5), "-": () => zoom(2), 0: reset, Home: reset }[event.key];
      if (act && !event.ctrlKey && !event.metaKey && !event.altKey) { event.preventDefault(); act(); }
    });
    let dragStart = null;
    chart.addEventListener("pointerdown", (event) => { if (event.button === 0) dragStart = pointerTime(event); });
    chart.addEventListener("pointermove", (event) => hover(event, dragStart));
    chart.addEventListener("pointerleave", hideCursor);
    chart.addEventListener("blur", hideCursor);
    window.addEventListener("pointerup", (event) => {
      if (dragStart === null) return;
      const [from, to] = [dragStart, pointerTime(event)].sort((a, b) => a - b);
      dragStart = null;
      if (scale && (to - from) > (view.to - view.from) * 0.015) show(from, to);
    });
    chart.addEventListener("dblclick", reset);
    const legend = h("div", { class: "legend", role: "group", "aria-label": "Highlight nodes" }, data.nodes.map((node, at) => {
      const button = h("button", { type: "button", "aria-pressed": "false", onclick: () => {
        if (view.chosen.has(at)) view.chosen.delete(at); else view.chosen.add(at);
        button.setAttribute("aria-pressed", view.chosen.has(at));
        draw();
      } }, h("span", { class: "swatch", style: `background:${color(at)}` }), node.name);
      return button;
    }));
    new ResizeObserver(() => { const now = chart.clientWidth; if (now && now !== width) { width = now; draw(); } }).observe(chart);
    window.addEventListener("beforeprint", () => { document.querySelectorAll("details").forEach((element) => { element.open = true; }); draw(); });
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => draw());
    return section("time", "Timeline", chart, tools, legend,
      h("p", { class: "keys" }, "Each curve is a node's height; a gap means that the node was not observed. A fault's bar is pale until its effect is verified and while it is being reverted; the green line after it is the time to recovery, ± the poll interval. Drag to zoom in and double-click to reset. Shift and the arrow keys move a cursor that reads the heights."));
  }

  const pointerTime = (event) => {
    const box = drawing.getBoundingClientRect();
    const fraction = (event.clientX - box.left - plot.left) / (plot.right - plot.left);
    return view.from + Math.min(1, Math.max(0, fraction)) * (view.to - view.from);
  };
  function show(from, to) {
    const min = 200;
    if (to - from < min) { const middle = (from + to) / 2; from = middle - min / 2; to = middle + min / 2; }
    view.from = Math.max(runRange[0], from);
    view.to = Math.min(runRange[1], to);
    if (view.to - view.from < min) view.to = view.from + min;
    view.all = false;
    draw();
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
    draw();
  }
  function zoomTo(time) {
    const half = Math.max(3000, (runRange[1] - runRange[0]) * 0.05);
    show(time - half, time + half);
    chart.scrollIntoView({ block: "center" });
    chart.focus({ preventScroll: true });
  }

  function hover(event, dragStart) {
    tip.setAttribute("aria-hidden", "true");
    if (scale) inspect(pointerTime(event), dragStart);
  }
  // Moves the keyboard cursor, and announces its values to screen readers.
  function moveCursor(by) {
    const last = view.cursor >= view.from && view.cursor <= view.to ? view.cursor : (view.from + view.to) / 2;
    view.cursor = Math.min(view.to, Math.max(view.from, last + by * (view.to - view.from) / 50));
    tip.removeAttribute("aria-hidden");
    tip.setAttribute("role", "status");
    inspect(view.cursor, null);
  }
  function hideCursor() {
    tip.style.display = "none";
    drawing.querySelectorAll(".cross,.select").forEach((element) => element.remove());
  }
  function inspect(time, dragStart) {
    drawing.querySelectorAll(".cross,.select").forEach((element) => element.remove());
    const x = scale(time);
    drawing.append(s("line", { class: "cross", x1: x, x2: x, y1: plot.top, y2: plot.bottom }));
    if (dragStart !== null) {
      const [a, b] = [scale(dragStart), x].sort((one, other) => one - other);
      drawing.append(s("rect", { class: "select", x: a, width: b - a, y: plot.top, height: plot.bottom - plot.top }));
    }
    const observed = data.nodes.map((node) => [node.name, heightAt(node, time)]);
    const heights = observed.filter(([, height]) => height !== null).map(([, height]) => height).sort((a, b) => a - b);
    const lines = [h("b", {}, formatTime(time, (view.to - view.from) / 40)), unobservedMs(time, time + 1) ? "quorum: not observed" : `quorum at ${valueAt(data.quorum, time) ?? "–"}`];
    if (observed.length <= MAX_TOOLTIP_NODES) lines.push(...observed.map(([name, height]) => `${name}: ${height ?? "not observed"}`));
    else lines.push(`${heights.length} of ${observed.length} nodes: ${heights[0] ?? "–"} to ${heights[heights.length - 1] ?? "–"}`);
    for (const fault of faults) if (time >= fault.planned_ms && time <= (fault.revert_verified_ms ?? faultEnd(fault))) lines.push(`${fault.id}: ${describeFault(fault)}`);
    tip.replaceChildren(...lines.map((line) => h("div", {}, line)));
    tip.style.display = "block";
    const right = x > width / 2;
    tip.style.left = right ? "8px" : "auto";
    tip.style.right = right ? "auto" : "8px";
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
    const inside = (from, to) => to >= view.from && from <= view.to;
    const clip = (from, to) => [Math.max(scale(from), left), Math.min(scale(to), right)];
    const parts = [], lanes = [];
    let y = 8;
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
        const caption = `${finding.code}${finding.node ? ` on ${finding.node}` : ""} at ${formatTime(finding.since_ms)}`;
        lanes.push(s("path", { class: `mark ${severity(finding.class) === "warn" ? "warn" : ""}`, d: `M${x} ${at + 12}l-6 -11h12z`, tabindex: 0, role: "link", "aria-label": caption, style: "cursor:pointer",
          onclick: () => focusFinding(index), onkeydown: (event) => { if (event.key === "Enter") focusFinding(index); } }, title(caption)));
        // There is only space for a label if there is a single finding.
        if (report.findings.length > 1) return;
        const alignEnd = x > (left + right) / 2;
        lanes.push(s("text", { class: "inner", x: x + (alignEnd ? -10 : 10), y: at + 10, "text-anchor": alignEnd ? "end" : "start" }, truncate(caption, (alignEnd ? x - left : right - x) - 10)));
      });
    }

    // Heights.
    const top = row(0, 0), tall = named ? 260 : 220, bottom = top + tall;
    y = bottom + 10;
    const lag = (time, height) => Math.max(0, (valueAt(highest, time) ?? height) - height);
    const curves = data.nodes.map((node) => node.heights.map((piece) => {
      const points = [];
      let before = null;
      for (let i = 0; i < piece.length; i += 2) {
        const height = piece[i + 1] || floor;
        const point = [piece[i], view.lag ? lag(piece[i], height) : height];
        if (point[0] < view.from) { before = [view.from, point[1]]; continue; }
        if (before) { points.push(before); before = null; }
        if (point[0] > view.to) { if (points.length) points.push([view.to, points[points.length - 1][1]]); break; }
        points.push(point);
      }
      if (before && piece[piece.length - 2] >= view.from) points.push(before);
      return points;
    }));
    let low = Infinity, high = -Infinity;
    for (const curve of curves) for (const piece of curve) for (const [, value] of piece) { low = Math.min(low, value); high = Math.max(high, value); }
    if (low === Infinity) { low = 0; high = 1; }
    if (view.lag) low = 0;
    if (high - low < 4) high = low + 4;
    const up = (value) => bottom - 4 - (value - low) / (high - low) * (tall - 12);
    for (const value of ticks(low, high, tall / 45).list) {
      parts.push(s("line", { class: "axis", x1: left, x2: right, y1: up(value), y2: up(value), opacity: 0.5 }));
      parts.push(s("text", { x: left - 5, y: up(value) + 4, "text-anchor": "end" }, String(value)));
    }
    if (named) parts.push(s("text", { class: "name", x: 8, y: top + 10 }, view.lag ? "blocks behind" : "height"));
    for (const fault of faults) {
      if (!inside(onset(fault), faultEnd(fault))) continue;
      const [a, b] = clip(onset(fault), faultEnd(fault));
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
      for (const piece of curve) {
        if (!piece.length) continue;
        const path = piece.map(([time, value], i) => i ? `H${round(scale(time), 1)}V${round(up(value), 1)}` : `M${round(scale(time), 1)} ${round(up(value), 1)}`).join("");
        parts.push(s("path", { class: `curve ${state}`, d: piece.length === 1 ? `${path}h2` : path, stroke: color(at) }));
      }
    });
    if (!view.lag && data.quorum.length) {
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
    if (!view.lag && stall && stall[1] > Math.max(900, 4 * usual) && inside(stall[0], stall[0] + stall[1])) {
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
      if (view.lag || finding.height === null || finding.height < low || finding.height > high || !inside(finding.since_ms, finding.since_ms)) continue;
      parts.push(s("circle", { class: `ring ${severity(finding.class) === "warn" ? "warn" : ""}`, cx: scale(finding.since_ms), cy: up(finding.height), r: 7 }, title(`${finding.code} ${findingLocation(finding)}`)));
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
        lanes.push(s("rect", { class: `step ${step.state} ${step.index % 2 ? "odd" : ""}`, x: a, width: Math.max(1.5, b - a), y: at + placed[index] * 17, height: 15, tabindex: 0, role: "img", "aria-label": caption }, title(caption)));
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

    // Time axis.
    plot = { left, right, top: 8, bottom: y };
    const axis = ticks(view.from, view.to, (right - left) / 90, true);
    for (const time of axis.list) {
      parts.unshift(s("line", { class: "axis", x1: scale(time), x2: scale(time), y1: top, y2: y, opacity: 0.35 }));
      parts.push(s("text", { x: Math.min(scale(time), right - 16), y: y + 14, "text-anchor": "middle" }, formatTime(time, axis.step)));
    }
    y += 22;
    drawing.setAttribute("viewBox", `0 0 ${width} ${y}`);
    drawing.setAttribute("height", y);
    preserveView(drawing, () => drawing.replaceChildren(...parts, ...lanes));
    bands();
  }

  function focusFinding(index) {
    const card = document.getElementById(`finding-${index}`);
    card?.scrollIntoView({ block: "center" });
    card?.focus({ preventScroll: true });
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
    const group = s("g", { tabindex: 0, role: "img", "aria-label": caption.replaceAll("\n", ", "), "data-lane": fault.id, "data-state": state }, title(caption));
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

  // ---- node timelines

  let nodeChart = null;
  function nodeTimelines() {
    nodeChart = s("svg", { role: "group", "aria-label": "RPC status and process events of each node" });
    return h("details", { open: data.nodes.length <= 30, ontoggle: () => bands() }, h("summary", {}, "RPC status and process events"), h("div", { class: "chart" }, nodeChart),
      h("p", { class: "keys" }, "Green: responding. Gray: connection refused. Amber: timeout, broken connection or invalid response. Violet: port-forward unavailable. Pale: not observed. Triangle: process started. Cross: process exited. Half height: repeated RPC failures. Text: newly reported version."));
  }
  function bands() {
    const wide = nodeChart?.parentElement.clientWidth;
    if (!wide) return;
    const named = wide >= 640;
    const left = named ? 132 : 8, right = wide - 10, pitch = named ? 16 : 26;
    const x = (time) => left + (Math.min(Math.max(time, view.from), view.to) - view.from) / (view.to - view.from) * (right - left);
    const parts = [];
    data.nodes.forEach((node, at) => {
      const top = 6 + at * pitch + (named ? 0 : 12);
      parts.push(s("text", { class: "name", x: named ? left - 8 : left, y: named ? top + 9 : top - 2, "text-anchor": named ? "end" : "start" }, node.name.length > 20 && named ? `${node.name.slice(0, 19)}…` : node.name, title(node.name)));
      const band = (kind, from, to, caption, height = 10) => {
        if (to < view.from || from > view.to) return;
        parts.push(s("rect", { class: kind, x: x(from), width: Math.max(1, x(to) - x(from)), y: top + 10 - height, height }, title(`${node.name}: ${caption}`)));
      };
      band("unobserved", data.start, data.end, "not observed");
      for (const piece of node.heights) band("responding", piece[0], piece[piece.length - 2], `responding, height ${piece[1]} to ${piece[piece.length - 1]}, ${formatTime(piece[0])} to ${formatTime(piece[piece.length - 2])}`);
      // Failures are drawn over responses. Merged failures have half the height, so that the responses between them stay visible.
      for (const [from, to, cause, times] of node.failures) band(cause === "refused" ? "refused" : ["timeout", "broken", "invalid-response"].includes(cause) ? "timeout" : "port-forward", from, to,
        `${cause === "invalid-response" ? "invalid responses" : `${times > 1 ? `${times} RPC failures` : "no response"} (${cause})`}, ${formatTime(from)} to ${formatTime(to)}`, times > 1 ? 5 : 10);
      for (const [time, last, times] of node.events) {
        if (time < view.from || time > view.to) continue;
        const caption = times > 1 ? `${last}, the last of ${count(times, "event")} close together` : last;
        parts.push(caption.includes("started")
          ? s("path", { class: "start", d: `M${x(time)} ${top + 12}l-4 -7h8z` }, title(`${node.name}, ${formatTime(time)}: ${caption}`))
          : s("path", { class: "exit", d: `M${x(time) - 3} ${top + 2}l6 6m0 -6l-6 6` }, title(`${node.name}, ${formatTime(time)}: ${caption}`)));
      }
      node.versions.slice(1).forEach(([time, version]) => {
        if (time >= view.from && time <= view.to) parts.push(s("text", { x: x(time) + 4, y: top + 9 }, version, title(`${node.name} reports version ${version} from ${formatTime(time)}`)));
      });
    });
    const height = 12 + data.nodes.length * pitch;
    const axis = ticks(view.from, view.to, (right - left) / 90, true);
    for (const time of axis.list) parts.push(s("text", { x: Math.min(x(time), right - 16), y: height + 12, "text-anchor": "middle" }, formatTime(time, axis.step)));
    nodeChart.setAttribute("viewBox", `0 0 ${wide} ${height + 20}`);
    nodeChart.setAttribute("height", height + 20);
    nodeChart.replaceChildren(...parts);
  }
  function nodeTable() {
    const powered = data.nodes.some((node) => node.powers.length);
    const rows = data.nodes.map((node) => {
      const versions = node.versions.map(([, version]) => version);
      const reached = Math.max(0, ...node.heights.map((piece) => piece[piece.length - 1]));
      return [
        node.name, `${node.role}`, versions.length ? [...new Set(versions)].join(" → ") : node.version, String(reached || "–"),
        powered ? node.powers.map(([, power]) => power).join(" → ") || "–" : null,
        node.peers ? `${node.peers[0]} (${node.peers[1]} to ${node.peers[2]})` : "–",
        node.latency ? `${node.latency[0]} / ${node.latency[1]} / ${node.latency[2]}` : "–", String(node.restarts), String(node.responses),
      ].filter((cell) => cell !== null);
    });
    const heads = ["node", "role", "reported version", "height", powered ? "power" : null, "peers (min to max)", "RPC ms (median / p99 / max)", "restarts", "responses"].filter((cell) => cell !== null);
    return table(heads, rows, [3, 5, 6, 7, 8].filter((at) => at < heads.length));
  }

  function table(heads, rows, numbers) {
    const kind = (at) => numbers.includes(at) ? "number" : null;
    return h("div", { class: "scroll", tabindex: 0 }, h("table", {},
      h("thead", {}, h("tr", {}, heads.map((name, at) => h("th", { scope: "col", class: kind(at) }, name)))),
      h("tbody", {}, rows.map((cells) => h("tr", {}, cells.map((cell, at) => h("td", { class: kind(at) ?? (String(cell).length > 40 ? "wide" : null) }, cell)))))));
  }

  const recovery = (fault) => fault.skipped ? `skipped: ${fault.skipped}` : Object.keys(fault.dropped ?? {}).length ? `dropped on ${formatNames(Object.keys(fault.dropped))}` : fault.recovery_ms === null ? "–" : `${formatDuration(fault.recovery_ms)} ± ${formatDuration(data.poll)}`;
  function faultTable() {
    const listed = report.faults.filter((fault) => fault.kind !== "upgrade");
    if (!listed.length) return null;
    const after = (from, to) => from === null || to === null ? "–" : formatDuration(to - from);
    const rows = listed.map((fault) => [fault.id, fault.kind, recovery(fault),
      `${after(fault.verified_ms, fault.reverted_ms)}${(fault.manual_heal_ms ?? null) === null ? "" : ", healed manually"}`, fault.blocks ?? "–", formatNames(fault.targets) || "–",
      formatTime(fault.planned_ms), after(fault.planned_ms, fault.injected_ms), after(fault.injected_ms, fault.verified_ms), after(fault.reverted_ms, fault.revert_verified_ms)]);
    return section("faults", "Faults", table(["fault", "kind", "time to recovery", "active for", "blocks committed", "targets", "planned at", "→ injected", "→ verified", "revert → verified"], rows, [2, 3, 4, 6, 7, 8, 9]));
  }

  function upgradeTable() {
    const rows = (report.upgrades ?? []).flatMap((upgrade) => upgrade.nodes.map((one) => {
      const after = (from, to) => from === null || to === null || from === undefined || to === undefined ? "–" : formatDuration(to - from);
      const end = one.failed_ms !== null ? h("span", { class: "bad" }, `failed at ${formatTime(one.failed_ms)}`) : one.gated_ms !== null ? h("span", { class: "good" }, one.rollback ? "rolled back" : "gate passed") : "–";
      return [upgrade.id, one.node, `${one.from} → ${one.to}${one.rollback ? " (rollback)" : ""}`, formatTime(one.begun_ms), after(one.begun_ms, one.replaced_ms), after(one.replaced_ms, one.verified_ms), [one.reported_version ?? "–", one.genesis].filter(Boolean).join("; "), after(one.verified_ms, one.gated_ms), end];
    }));
    if (!rows.length) return null;
    const mixed = (report.mixed_versions ?? []).map((one) => h("p", {}, `${one.versions.join(" and ")}: ${formatTime(one.from_ms)} to ${one.to_ms === null ? "the end" : formatTime(one.to_ms)}`));
    return section("upgrades", "Upgrades", table(["upgrade", "node", "versions", "started", "→ replaced", "→ verified", "reported version", "→ gate", ""], rows, [3, 4, 5, 7]), mixed);
  }

  const stepState = (step) => step.state !== "not-reached" ? spaced(step.state) : step.began_ms === null ? (data.progress === "live" ? "pending" : "not run") : data.progress === "live" ? "running" : "incomplete";
  function stepTable() {
    const rows = report.steps.map((step) => [String(step.index + 1), step.title,
      h("span", { class: step.state === "ok" ? "good" : step.state === "failed" ? "bad" : step.state === "not-reached" ? "soft" : "warn" }, stepState(step)),
      formatTime(step.began_ms), step.began_ms === null || step.ended_ms === null ? "–" : formatDuration(step.ended_ms - step.began_ms), step.observed || "–"]);
    return rows.length ? section("steps", "Steps", table(["", "step", "", "started", "duration", "observed"], rows, [0, 3, 4])) : null;
  }

  // ---- block intervals

  // Returns sorted (block interval, block count) pairs; one poll can find several blocks.
  // `include` receives the start and end of the wait for those blocks.
  function intervals(include) {
    const list = [];
    for (let i = 0; i < data.blocks.length; i += 3) {
      const at = data.blocks[i], each = data.blocks[i + 1], blocks = data.blocks[i + 2];
      if (include(at - each * blocks, at)) list.push([each, blocks]);
    }
    return list.sort(([a], [b]) => a - b);
  }
  const number = (list) => list.reduce((sum, [, blocks]) => sum + blocks, 0);
  // Returns the block interval at a quantile between 0 and 1.
  function quantile(list, part) {
    const at = number(list) * part;
    let before = 0;
    return (list.find(([, blocks]) => (before += blocks) > at) ?? list[list.length - 1])?.[0] ?? null;
  }
  function histogram(series) {
    const all = series.flatMap(({ list }) => list.map(([time]) => time));
    const min = Math.max(1, all.reduce((a, b) => Math.min(a, b), Infinity)), max = all.reduce((a, b) => Math.max(a, b), min * 2);
    const bins = 24, ratio = Math.log(max / min) || 1;
    const bin = (value) => Math.min(bins - 1, Math.floor(Math.log(Math.max(value, min) / min) / ratio * bins));
    const wide = 330, tall = 34, parts = [];
    const none = (name, unobserved) => `${name}: ${unobserved ? "not observed" : "no block"}`;
    series.forEach(({ name, kind, list, unobserved }, at) => {
      const base = (at + 1) * (tall + 16);
      const counts = new Array(bins).fill(0);
      list.forEach(([time, blocks]) => { counts[bin(time)] += blocks; });
      const top = Math.max(1, ...counts);
      counts.forEach((size, i) => {
        if (!size) return;
        const from = min * Math.exp(ratio * i / bins), to = min * Math.exp(ratio * (i + 1) / bins);
        parts.push(s("rect", { class: `bar ${kind}`, x: i * wide / bins, width: wide / bins - 1, y: base - size / top * tall, height: size / top * tall }, title(`${size} of ${number(list)}: ${formatDuration(from)} to ${formatDuration(to)}`)));
      });
      parts.push(s("line", { class: "axis", x1: 0, x2: wide, y1: base, y2: base }));
      const caption = list.length ? `${name} ${number(list)} · median ${formatDuration(quantile(list, 0.5))} · p95 ${formatDuration(quantile(list, 0.95))} · max ${formatDuration(list[list.length - 1][0])}` : none(name, unobserved);
      parts.push(s("text", { class: "small", x: 0, y: base - tall - 3 }, caption));
    });
    const high = series.length * (tall + 16);
    parts.push(s("text", { x: 0, y: high + 13 }, formatDuration(min)), s("text", { x: wide, y: high + 13, "text-anchor": "end" }, formatDuration(max)));
    const caption = series.map(({ name, list, unobserved }) => list.length ? `${name}: ${count(number(list), "block")}, median ${formatDuration(quantile(list, 0.5))}` : none(name, unobserved)).join("; ");
    return s("svg", { viewBox: `0 0 ${wide} ${high + 18}`, role: "img", "aria-label": caption }, parts);
  }
  function blocks() {
    const end = data.teardown ?? data.end;
    const all = intervals((_, to) => to >= 0 && to < end);
    if (!all.length) return null;
    const cards = [h("div", { class: "card chart" }, h("h3", {}, "Entire run"), histogram([{ name: "blocks", kind: "", list: all }]))];
    // Blocks found after an observation gap cannot be attributed to a fault.
    const gapEnds = new Set(data.unobserved.map(([, gapEnd]) => gapEnd));
    const observed = (include) => intervals((from, to) => include(from, to) && to < end && !gapEnds.has(to));
    let left = 0;
    for (const fault of injectedFaults) {
      if (fault.verified_ms === null) continue;
      const on = [fault.verified_ms, faultEnd(fault)];
      const length = Math.max(10000, on[1] - on[0]);
      const revertedAt = fault.revert_verified_ms ?? on[1];
      const first = Math.max(0, fault.planned_ms - length), last = Math.min(end, revertedAt + length);
      const unobserved = unobservedMs(...on);
      // The block that ends a halt arrives after the fault, but the wait for it overlaps the fault.
      const series = [
        { name: "before", kind: "", list: observed((_, to) => to >= first && to < fault.planned_ms), unobserved: unobservedMs(first, fault.planned_ms) },
        { name: "during", kind: "during", list: observed((from, to) => from < on[1] && to > on[0]), unobserved },
        { name: "after", kind: "after", list: observed((from) => from >= on[1] && from < last), unobserved: unobservedMs(on[1], last) },
      ];
      if (series.every(({ list }) => !list.length)) continue;
      if (cards.length > MAX_HISTOGRAMS) { left++; continue; }
      cards.push(h("div", { class: "card chart" }, h("h3", {}, `${fault.id} `, h("span", { class: "soft" }, describeFault(fault))), histogram(series),
        unobserved > 0 && h("p", { class: "keys" }, `Not observed for ${formatDuration(unobserved)} while the fault was active.`)));
    }
    return section("blocks", "Block intervals", h("p", { class: "soft" }, `Measured from the quorum height, polled every ${formatDuration(data.poll)}${data.block_stride > 1 ? `; 1 in ${data.block_stride} height increases is sampled` : ""}. During: all block intervals that overlap the fault. Before and after: windows of the fault's duration (at least ten seconds), in which other faults may be active.`), h("div", { class: "grid" }, cards),
      left ? h("p", { class: "soft" }, `Not shown: ${count(left, "later fault")}.`) : null);
  }

  function foot() {
    const timings = Object.entries(report.timings).map(([name, ms]) => `${name} ${formatDuration(ms)}`).join(" · ");
    const delays = data.poll_delays.length ? `Polling was delayed ${count(data.poll_delays.length / 2, "time")}, by up to ${formatDuration(data.poll_delays.reduce((max, by, at) => at % 2 ? Math.max(max, by) : max, 0))}. ` : "";
    const disabled = report.disabled_invariants.length ? `Not checked: ${report.disabled_invariants.map(spaced).join(", ")}. ` : "";
    return h("footer", {}, h("p", {}, `${data.backend} · seed ${data.seed} · ${count(data.nodes.length, "node")} · ready ${formatUtc(0)} · run ${data.run} · trialnet ${data.trialnet}`),
      h("p", {}, delays, disabled, timings && `Timings: ${timings}. `, `Application states compared at ${count(report.coverage.app_states, "height")}.`));
  }

  // ---- rendering and live updates

  // Changes an element's content while preserving focus and scroll positions.
  function preserveView(element, change) {
    const stops = () => [...element.querySelectorAll("a,button,summary,[tabindex]")];
    const at = stops().indexOf(document.activeElement);
    const scrolled = [...element.querySelectorAll(".scroll,pre")].map((one) => [one.scrollLeft, one.scrollTop]);
    change();
    [...element.querySelectorAll(".scroll,pre")].forEach((one, index) => { if (scrolled[index]) [one.scrollLeft, one.scrollTop] = scrolled[index]; });
    if (at >= 0) stops()[at]?.focus({ preventScroll: true });
  }
  // Replaces a part of the page only if it changed, so that a button is not removed during a click.
  function updatePart(name, part) {
    const container = document.getElementById(`part-${name}`);
    const former = container.firstElementChild;
    if (former && part) {
      const before = former.querySelectorAll("details");
      part.querySelectorAll("details").forEach((one, at) => { if (before[at]) one.open = before[at].open; });
      if (former.isEqualNode(part)) return;
    }
    preserveView(container, () => container.replaceChildren(...[part].filter(Boolean)));
  }
  function refresh() {
    updatePart("head", head());
    updatePart("active-faults", activeFaults());
    updatePart("findings", findings());
    updatePart("faults", faultTable());
    updatePart("upgrades", upgradeTable());
    updatePart("blocks", blocks());
    updatePart("steps", stepTable());
    updatePart("nodes", nodeTable());
    updatePart("foot", foot());
    draw();
  }

  // Applies a diff from the server: a replacement value, nested diffs by key or index, or a new array suffix.
  function apply(old, change) {
    if ("value" in change) return change.value;
    if ("parts" in change) {
      for (const [key, part] of Object.entries(change.parts)) old[key] = apply(old[key], part);
      return old;
    }
    return old.slice(0, change.keep).concat(change.add);
  }
  function follow() {
    const events = new EventSource("events");
    const renew = (next) => {
      const length = view.to - view.from, tail = !view.all && view.to >= runRange[1];
      setData(next);
      // If the view shows the end of the run, keep following it.
      if (tail) [view.from, view.to] = [runRange[1] - length, runRange[1]];
      refresh();
      if (data.progress !== "live") events.close();
    };
    // Each connection starts with a full snapshot, so nothing is lost after a reconnect.
    events.addEventListener("snapshot", (event) => { disconnected = false; renew(JSON.parse(event.data)); });
    events.addEventListener("change", (event) => renew(apply(data, JSON.parse(event.data))));
    events.addEventListener("error", () => {
      disconnected = true;
      updatePart("active-faults", activeFaults());
      // The browser reconnects automatically, unless the response was not an event stream.
      if (events.readyState === EventSource.CLOSED) setTimeout(follow, 3000);
    });
  }

  setData(JSON.parse(document.getElementById("data").textContent));
  const part = (name) => h("div", { id: `part-${name}` });
  document.getElementById("head").append(part("head"), part("active-faults"));
  document.getElementById("main").append(figure(), part("findings"), part("faults"), part("upgrades"), part("blocks"), part("steps"),
    section("nodes", "Nodes", nodeTimelines(), h("p"), part("nodes")), part("foot"));
  width = chart.clientWidth || width;
  refresh();
  if (data.progress === "live") follow();
})();
