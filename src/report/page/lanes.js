// ---- series as lanes of the timeline

// Whether each series is shown, by name, once the reader has chosen.
const laneChoices = new Map();
const isShown = (series) => laneChoices.get(series.name) ?? series.is_shown;
const shownLanes = () => data.lanes.filter(isShown);

function laneButtons() {
  const all = new Map();
  for (const series of eachNetwork(() => data.lanes).flat()) all.set(series.name, all.get(series.name) || isShown(series));
  const toggle = (name, shown) => {
    laneChoices.set(name, !shown);
    updatePart("lanes", laneButtons());
    draw();
  };
  return h("div", { class: "legend", role: "group", "aria-label": "Show series" }, h("span", { class: "soft" }, "Series:"),
    [...all].map(([name, shown]) => h("button", { type: "button", "data-series": name, "aria-pressed": String(shown), onclick: () => toggle(name, shown) }, name)));
}

// Returns the tooltip's line about a series.
function describeLane({ name, unit, curves }, time) {
  const all = curves.map(([label, points]) => [label, points.findLast(([at]) => at <= time)?.[1] ?? null]).filter(([, value]) => value !== null);
  const chosen = all.filter(([label]) => view.chosen.has(data.nodes.findIndex((node) => node.name === label)));
  if (chosen.length) return `${name}: ${chosen.slice(0, MAX_TOOLTIP_NODES).map(([label, value]) => `${label} ${formatValue(value, unit)}`).join(", ")}`;
  const values = all.map(([, value]) => value);
  return values.length > 0 && `${name}: ${[...new Set([Math.min(...values), Math.max(...values)].map((value) => formatValue(value, unit)))].join(" to ")}`;
}

// Returns the points of a curve in the visible interval, and where the curve crosses its ends.
function visiblePoints(recorded, unit) {
  // A count, such as that of the peers, may be recorded only when it changes.
  const end = data.teardown ?? data.end, last = recorded.at(-1);
  const points = unit === "count" && last[0] < end ? [...recorded, [end, last[1]]] : recorded;
  const before = points.findLast(([time]) => time < view.from), inside = points.filter(([time]) => time >= view.from && time <= view.to);
  const continues = points.at(-1)[0] > view.to;
  if (before && (continues || inside.length)) inside.unshift([view.from, before[1]]);
  return continues && inside.length ? [...inside, [view.to, inside.at(-1)[1]]] : inside;
}

// Draws each curve of a series. A missing value is a gap, never zero.
function drawLane({ name, unit, curves }, { named, left, right, top, height }) {
  const group = s("g", { role: "img", "aria-label": `series ${name}`, "data-series": name });
  const visible = curves.map(([label, points]) => [label, visiblePoints(points, unit)]);
  let low = Infinity, high = -Infinity;
  for (const [, points] of visible) for (const [, value] of points) if (value !== null) { low = Math.min(low, value); high = Math.max(high, value); }
  // Only a counter is far from zero; for anything else, a scale from its minimum would exaggerate noise.
  if (unit !== "count" && low > 0 && low < Infinity) low = 0;
  const range = low === Infinity ? ": no values" : named ? "" : `: ${[...new Set([low, high])].map((value) => formatValue(value, unit)).join(" to ")}`;
  const caption = s("text", { class: "name", x: named ? 8 : left, y: top - 5 }, truncate(name + range, right - left), title(name));
  group.append(caption);
  if (low === Infinity) return group;
  const up = (value) => round(top + height - 4 - (high > low ? (value - low) / (high - low) : 0.5) * (height - 8), 1);
  for (const value of new Set([low, high])) {
    group.append(s("line", { class: "axis", x1: left, x2: right, y1: up(value), y2: up(value), opacity: 0.5 }));
    if (named) group.append(s("text", { x: left - 5, y: up(value) + 4, "text-anchor": "end" }, formatValue(value, unit)));
  }
  visible.forEach(([label, points], position) => {
    const node = data.nodes.findIndex((one) => one.name === label);
    const state = node >= 0 && view.chosen.size ? (view.chosen.has(node) ? "chosen" : "dim") : "";
    const stroke = color(node >= 0 ? node : data.nodes.length + position);
    const path = points.map(([time, value], i) => {
      const x = round(scale(time), 1), hasPrevious = (points[i - 1]?.[1] ?? null) !== null;
      if (value === null) return hasPrevious ? `H${x}` : "";
      return hasPrevious ? `H${x}V${up(value)}` : `M${x} ${up(value)}h1`;
    }).join("");
    if (path) group.append(s("path", { class: `curve ${state}`, d: path, stroke }, title(label || name)));
    // The legend has only the colors of the nodes.
    if (node < 0 && label && curves.length > 1 && path) caption.append(s("tspan", { dx: 10, fill: stroke }, label));
  });
  return group;
}
