// ---- the merged logs

const LEVELS = ["debug", "info", "warning", "error", "error fatal"];
// The number of lines that are rendered at first, and added on request.
const PAGE_LINES = 150;
// The number of notable messages that are listed without a click.
const FIRST_MESSAGES = 4;
// The lines of all networks in the order of time, as { time, source, level, text }; `null` until they are decoded.
let logLines = null;
// The lines of each network, in the order to which its notable messages refer.
let networkLines = [];
// `words` are the search terms as regular expressions, all of which must match.
// `message` is the set of lines of one notable message, if the reader has chosen one.
const logFilter = { words: [], node: "", level: 0, message: null };
// The lines that pass the filters, and the range of them that is rendered.
const logList = { lines: [], first: 0, last: 0, marked: null };
const logParts = {};

// Decodes the `rows` of the selected network; page/log_data.rs describes their format.
async function decodeLogs() {
  const { sources: names, rows } = data.logs;
  const sources = names.map((name) => {
    const node = name.split(".")[0], at = data.nodes.findIndex((one) => one.name === node);
    const isAlone = names.filter((other) => other.startsWith(`${node}.`)).length === 1;
    return { node: qualified(node), label: qualified(isAlone ? node : name), hue: at < 0 ? data.nodes.length : at };
  });
  const binary = atob(rows), bytes = new Uint8Array(binary.length);
  for (let i = 0; i < bytes.length; i++) bytes[i] = binary.charCodeAt(i);
  const text = await new Response(new Blob([bytes]).stream().pipeThrough(new DecompressionStream("gzip"))).text();
  let time = 0;
  return text.split("\n").slice(0, -1).map((row) => {
    const [elapsed, source, level, line] = row.split("\t");
    return { time: time += Number(elapsed), source: sources[source], level: Number(level), text: line };
  });
}

const firstNotableLine = () => eachNetwork(() => networkLines[networkIndex]?.[data.logs.messages[0]?.rows[0]]).find(Boolean);

let latestLoad = 0;
async function loadLogs() {
  const load = ++latestLoad, decoded = await Promise.all(eachNetwork(decodeLogs));
  if (load !== latestLoad) return;
  const { list } = logParts;
  // While a reader of the live page has scrolled up, the lines must not move.
  const isReading = logLines !== null && list.scrollTop + list.clientHeight < list.scrollHeight - 30;
  networkLines = decoded;
  logLines = decoded.length > 1 ? decoded.flat().sort((a, b) => a.time - b.time) : decoded[0];
  const nodes = new Set(logLines.map((line) => line.source.node));
  const options = [...nodes].sort((a, b) => a.localeCompare(b, "en", { numeric: true }));
  if (options.length >= logParts.node.length) logParts.node.replaceChildren(h("option", { value: "" }, "All nodes"), ...options.map((node) => h("option", { selected: node === logFilter.node }, node)));
  if (!isReading) updateLogs(firstNotableLine());
}

function logViewer() {
  const search = h("input", { type: "search", id: "log-search", placeholder: "Search for lines with all of these words", "aria-label": "Search the logs", oninput: () => {
    logFilter.words = (search.value.match(/\S+/g) ?? []).map((word) => new RegExp(word.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "i"));
    logFilter.message = null;
    updateLogs();
  } });
  const node = h("select", { id: "log-node", "aria-label": "Node", onchange: () => { logFilter.node = node.value; updateLogs(); } });
  const level = h("select", { id: "log-level", "aria-label": "Level", onchange: () => { logFilter.level = Number(level.value); updateLogs(); } },
    ["All levels", "Info and above", "Warnings and errors", "Errors"].map((name, value) => h("option", { value }, name)));
  const status = h("p", { class: "keys", id: "log-status", role: "status" }, "Loading the logs…");
  const list = h("div", { class: "log", id: "log-lines", tabindex: 0, role: "group", "aria-label": "Log lines", onpointerleave: hideCursor });
  Object.assign(logParts, { search, node, level, status, list });
  return section("logs", "Logs", h("div", { class: "tools" }, search, node, level), status, list, h("div", { id: "part-omitted" }));
}

function clearLogFilter() {
  Object.assign(logFilter, { words: [], node: "", level: 0, message: null });
  [logParts.search.value, logParts.node.value, logParts.level.value] = ["", "", 0];
}

// Applies the filters, and renders the first lines, the last ones of a run in progress, or those around `marked`.
function updateLogs(marked = null) {
  if (!logLines) return;
  const { words, node, level, message } = logFilter;
  const [from, to] = view.selection ?? (view.all ? [-Infinity, Infinity] : [view.from, view.to]);
  const passes = (line) => line.level >= level && (!node || line.source.node === node) && (!message || message.has(line)) && words.every((word) => word.test(line.text));
  const passing = logLines.filter(passes), lines = passing.filter((line) => line.time >= from && line.time <= to);
  const followsEnd = data.progress === "live" && !view.selection;
  const first = Math.max(0, marked ? lines.indexOf(marked) - PAGE_LINES / 2 : followsEnd ? lines.length - PAGE_LINES : 0);
  Object.assign(logList, { lines, first, last: first + PAGE_LINES, marked });
  const isFiltered = words.length || node || level || message, outside = passing.length - lines.length;
  const action = (text, onclick) => [" ", h("button", { type: "button", onclick }, text)];
  logParts.status.replaceChildren();
  populate(logParts.status, {}, [count(lines.length, isFiltered ? "matching line" : "line"), from === -Infinity ? "" : ` from ${formatTime(from)} to ${formatTime(to)}`,
    message && " with the chosen message", outside > 0 && `; ${formatNumber(outside)} more at other times`, ".",
    outside > 0 && action("Show all times", reset), Boolean(isFiltered) && action("Clear filters", () => { clearLogFilter(); updateLogs(); })]);
  renderLogLines();
  const { list } = logParts, row = list.querySelector(".marked");
  list.scrollTop = row ? row.offsetTop - 40 : followsEnd ? list.scrollHeight : 0;
}

function renderLogLines() {
  const { lines, first, last } = logList, { list } = logParts;
  const more = (text, end, by) => h("button", { type: "button", class: "more", onclick: () => {
    const [top, height] = [list.scrollTop, list.scrollHeight];
    logList[end] = Math.max(0, logList[end] + by);
    renderLogLines();
    list.scrollTop = by < 0 ? top + list.scrollHeight - height : top;
  } }, text);
  list.replaceChildren();
  populate(list, {}, [first > 0 && more(`Show earlier lines (${formatNumber(first)})`, "first", -PAGE_LINES), lines.slice(first, last).map(logRow),
    last < lines.length && more(`Show later lines (${formatNumber(lines.length - last)})`, "last", 3 * PAGE_LINES)]);
}

function logRow(line) {
  // With one group, `split` puts the matches at the odd positions.
  const parts = logFilter.words.length ? line.text.split(new RegExp(`(${logFilter.words.map((word) => word.source).join("|")})`, "i")) : [line.text];
  const text = parts.map((part, at) => at % 2 ? h("mark", {}, part) : part);
  const showContext = () => { clearLogFilter(); updateLogs(line); };
  return h("div", { class: `line ${LEVELS[line.level]}${line === logList.marked ? " marked" : ""}`, onpointerenter: () => drawCursor(line.time) },
    h("button", { type: "button", title: "Show this line among all others", onclick: showContext }, formatTime(line.time, 1)),
    h("span", { style: `color:${color(line.source.hue, 36)}` }, line.source.label), h("span", {}, text));
}

// Lists the messages that are unusual in the interval of the selected network's first finding.
function notableMessages() {
  const { messages, cause } = data.logs, network = networkIndex;
  const choose = (message) => {
    clearLogFilter();
    logFilter.message = new Set(message.rows.map((row) => networkLines[network]?.[row]));
    selectAndZoom(cause);
    document.getElementById("logs").scrollIntoView();
  };
  const items = messages.map((message) => h("li", { class: LEVELS[message.level] },
    h("button", { type: "button", title: "Show these lines", onclick: () => choose(message) }, message.text), h("span", { class: "soft" }, message.description)));
  return items.length > 0 && h("div", { class: "notable" }, h("h4", {}, `Unusual in the logs from ${formatTime(cause[0])} to ${formatTime(cause[1])}`), h("ol", {}, items.slice(0, FIRST_MESSAGES)),
    items.length > FIRST_MESSAGES && h("details", {}, h("summary", {}, count(items.length - FIRST_MESSAGES, "more message")), h("ol", {}, items.slice(FIRST_MESSAGES))));
}

function omittedLogs() {
  const parts = data.logs.omitted.map((bytes, at) => bytes > 0 && `${formatValue(bytes, "bytes")} of ${at ? "later" : "earlier"} lines`).filter(Boolean);
  return parts.length ? h("p", { class: "keys warn" }, `${scopedTitle("The logs")} are too large for this page, which leaves out ${parts.join(" and ")}. `, h("code", {}, "trialnet logs"), " prints all of them.") : null;
}
