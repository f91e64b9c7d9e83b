// The state and helpers that the other scripts share; page.rs concatenates all of them into one scope.
// Output from nodes and other programs is always inserted as text, never as markup.

const NS = "http://www.w3.org/2000/svg";
const HUES = [214, 28, 150, 330, 262, 190, 50, 0, 100, 300];
const MAX_TOOLTIP_NODES = 12;
const MAX_HISTOGRAMS = 30;
// `page` is the data of the whole scenario, and `networks` holds the state of each of its networks.
let page, networks, runRange;
// The selected network; see `eachNetwork`. `networkName` is set only while one of several networks is being rendered.
let data, report, faults, injectedFaults, networkIndex, networkName;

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
const scopedId = (id) => networkName ? `${networkName}-${id}` : id;
const scopedTitle = (text) => networkName ? `${text} of ${networkName}` : text;
const qualified = (name) => networkName ? `${networkName}/${name}` : name;
const section = (id, name, ...rest) => h("section", { id: scopedId(id), tabindex: -1, "aria-label": scopedTitle(name) }, h("h2", {}, scopedTitle(name)), rest);
// Scrolls to the element with this ID, and focuses it.
function goTo(id) {
  const element = document.getElementById(id);
  element?.closest("details")?.setAttribute("open", "");
  element?.scrollIntoView();
  element?.focus({ preventScroll: true });
}

// ---- formatting

const round = (value, digits) => Number(value.toFixed(digits));
function formatDuration(ms) {
  if (ms === null || ms === undefined) return "–";
  const size = Math.abs(ms);
  if (size < 1000) return `${Math.round(ms)} ms`;
  if (size < 120000) return `${round(ms / 1000, size < 10000 ? 2 : 1)} s`;
  const seconds = Math.round(size / 1000);
  return `${Math.floor(seconds / 60) * Math.sign(ms)} min ${seconds % 60} s`;
}
function formatTime(ms, step) {
  if (ms === null || ms === undefined) return "–";
  const digits = step && step < 1000 ? (step < 10 ? 3 : step < 100 ? 2 : 1) : step ? 0 : 1;
  // Round first, so that the seconds never round up to 60.
  const size = Math.round(round(Math.abs(ms) / 1000, digits) * 1000);
  const sign = ms < 0 && size > 0 ? "−" : "";
  if (size < 100000) return `${sign}${(size / 1000).toFixed(digits)} s`;
  const minutes = Math.floor(size / 60000);
  return `${sign}${minutes}:${((size % 60000) / 1000).toFixed(digits).padStart(digits ? 3 + digits : 2, "0")}`;
}
// Formats the time of a finding. It is rounded down, as in the terminal.
const formatMoment = (ms) => `${formatTime(Math.floor(Math.abs(ms) / 100) * 100)} ${!data.ready ? "after the start" : ms < 0 ? "before ready" : "after ready"}`;
const formatNumber = (number) => number.toLocaleString("en-US");
// Formats a value of a series with three significant digits, as the terminal does.
function formatValue(value, unit) {
  const short = (number) => String(Math.abs(number) >= 100 && Math.abs(number) < 1e15 ? Math.round(number) : Number(number.toPrecision(3)));
  if (unit === "seconds") return Math.abs(value) < 1 ? `${short(value * 1000)} ms` : `${short(value)} s`;
  if (unit !== "bytes") return unit === "count" ? short(value) : `${short(value)} ${unit}`;
  const exponent = Math.min(4, Math.max(0, Math.floor(Math.log2(Math.abs(value)) / 10)));
  return `${short(value / 1024 ** exponent)} ${["B", "KiB", "MiB", "GiB", "TiB"][exponent]}`;
}
const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);
const count = (number, noun) => `${formatNumber(number)} ${noun}${number === 1 ? "" : "s"}`;
const spaced = (text) => text.replaceAll("-", " ");
function formatNames(list) {
  return list.length > 6 ? `${list.slice(0, 5).join(", ")} and ${list.length - 5} more` : list.join(", ");
}
const formatUtc = (ms) => new Date(data.wall + ms).toISOString().replace("T", " ").slice(0, 23) + " UTC";
const severity = (verdict) => verdict === "passed" ? "good" : ["infrastructure", "interrupted", "inconclusive"].includes(verdict) ? "warn" : "bad";
const findingLocation = (finding) => [networkName && `in ${networkName}`, finding.node && `on ${finding.node}`, finding.height !== null && `(height ${finding.height})`].filter(Boolean).join(" ");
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

const injection = (fault) => fault.injected_ms ?? fault.planned_ms;
const onset = (fault) => fault.verified_ms ?? fault.injected_ms ?? fault.planned_ms;
const faultEnd = (fault) => fault.reverted_ms ?? fault.revert_verified_ms ?? data.teardown ?? data.end;
const recovered = (fault) => fault.recovery_ms === null || fault.revert_verified_ms === null ? null : fault.revert_verified_ms + fault.recovery_ms;
const stepEnd = (step) => step.ended_ms ?? data.teardown ?? data.end;
// Returns the step of a finding: the one that has failed, or else the latest one that had begun. A stall counts from
// the last block, which may precede the step of its fault.
function stepOf(finding) {
  const since = Math.max(finding.since_ms, ...faults.filter((fault) => finding.faults.includes(fault.id)).map((fault) => fault.planned_ms));
  return report.steps.find((step) => step.index === finding.step) ?? report.steps.findLast((step) => step.began_ms !== null && step.began_ms <= since);
}
const laneEnd = (fault) => Math.max(faultEnd(fault), fault.revert_verified_ms ?? 0, recovered(fault) ?? 0);

// The height at which a node without a block is drawn.
let floor = 0;
// The highlighted nodes of each network, as sets of indices.
const chosenNodes = [];
// Sets the page data, initially and after each update.
function setData(next) {
  page = next;
  networks = page.networks.map(deriveState);
  const start = Math.min(...networks.map((one) => one.data.start));
  runRange = [start, Math.max(start + 1, ...networks.map((one) => one.data.end))];
  selectNetwork(0, null);
}
function selectNetwork(index, name) {
  ({ data, report, faults, injectedFaults, floor } = networks[index]);
  [networkIndex, networkName, view.chosen] = [index, name, chosenNodes[index] ??= new Set()];
}
// Selects each network in turn, and returns the results of calling `render`.
function eachNetwork(render) {
  const results = networks.map((one, index) => {
    selectNetwork(index, one.data.network_name ?? null);
    return render();
  });
  selectNetwork(0, null);
  return results;
}
// Whether the scenario has `[networks]`.
const isCombined = () => page.networks[0].network_name !== undefined;
// Renders a part of the page once for each network.
const perNetwork = (render) => isCombined() ? h("div", {}, eachNetwork(render)) : render();
function deriveState(next) {
  data = next;
  report = data.report;
  faults = report.faults.filter((fault) => fault.planned_ms !== null);
  // Upgrade batches have their own table.
  injectedFaults = faults.filter((fault) => !data.upgrade_faults.includes(fault.id));
  // Nodes report 0 before their first block, whatever the chain's initial height is.
  let lowest = Infinity;
  for (const node of data.nodes) for (const piece of node.heights)
    for (let i = 1; i < piece.length; i += 2) if (piece[i] > 0) lowest = Math.min(lowest, piece[i]);
  floor = lowest === Infinity ? 0 : lowest - 1;
  return { data, report, faults, injectedFaults, floor };
}
