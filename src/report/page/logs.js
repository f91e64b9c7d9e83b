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
// `words` are the terms of `search` as regular expressions, all of which must match. `message` is the notable message
// that the reader has chosen, as the positions of its network and of itself.
const logFilter = { search: "", words: [], node: "", level: 0, message: null };
// The lines that pass the filters, the range of them that is rendered, and the time of the last line that the reader of
// a live page had when they scrolled up.
const logList = { lines: [], first: 0, last: 0, marked: null, seenUntil: Infinity };
const logParts = {};
// Whether the page was opened on a run in progress, so that its logs begin at their end.
let isFollowing = false;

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

const firstNotableLine = () => eachNetwork(() => networkLines[networkIndex]?.[data.logs.messages[0]?.first]).find(Boolean);

// While a reader of the live page has scrolled up or marked a line, the lines must not move.
function isReadingLogs() {
  const { list } = logParts;
  return logLines !== null && (logList.marked || list.scrollTop + list.clientHeight < list.scrollHeight - 30);
}

let latestLoad = 0;
async function loadLogs() {
  const load = ++latestLoad, decoded = await Promise.all(eachNetwork(decodeLogs));
  if (load !== latestLoad) return;
  const isReading = isReadingLogs();
  const isFirstLoad = logLines === null, marked = logList.marked && markOf(logList.marked);
  networkLines = decoded;
  logLines = decoded.length > 1 ? decoded.flat().sort((a, b) => a.time - b.time) : decoded[0];
  eachNetwork(() => data.logs.messages.forEach(({ rows }, at) => { for (const row of rows) decoded[networkIndex][row].message = `${networkIndex}.${at}`; }));
  const nodes = new Set(logLines.map((line) => line.source.node));
  const options = [...nodes].sort((a, b) => a.localeCompare(b, "en", { numeric: true }));
  if (options.length >= logParts.node.length) logParts.node.replaceChildren(h("option", { value: "" }, "All nodes"), ...options.map((node) => h("option", { selected: node === logFilter.node }, node)));
  if (isReading) extendLogs(findMarked(marked));
  else updateLogs(isFirstLoad && location.hash.includes("=") ? findMarked(readAddress().get("line")) : firstNotableLine());
}

// Identifies a line by its time and its position among the lines of that time, which stay the same as the logs grow.
const markOf = (line) => `${line.time}.${logLines.indexOf(line) - logLines.findIndex((other) => other.time === line.time)}`;
function findMarked(mark) {
  const [time, offset] = mark?.split(".").map(Number) ?? [];
  return logLines?.filter((line) => line.time === time)[offset] ?? null;
}

function logViewer() {
  // Without `autocomplete`, the browser would restore the controls, but not the filters, when the reader comes back.
  const search = h("input", { type: "search", id: "log-search", autocomplete: "off", placeholder: "Search for lines with all of these words or \"phrases\"", "aria-label": "Search the logs", oninput: () => {
    setLogFilter({ search: search.value, message: null });
    updateLogs();
  } });
  const node = h("select", { id: "log-node", autocomplete: "off", "aria-label": "Node", onchange: () => { logFilter.node = node.value; updateLogs(); } });
  const level = h("select", { id: "log-level", autocomplete: "off", "aria-label": "Level", onchange: () => { logFilter.level = Number(level.value); updateLogs(); } },
    ["All levels", "Info and above", "Warnings and errors", "Errors"].map((name, value) => h("option", { value }, name)));
  const list = h("div", { class: "log", id: "log-lines", tabindex: 0, role: "group", "aria-label": "Log lines. The up and down arrow keys move between them, and Enter shows one among all others.", onpointerleave: hideCursor, onkeydown: moveInLogs });
  // Each of these buttons hides itself, so it passes the focus on.
  const action = (id, text, act, next) => h("button", { type: "button", id, hidden: true, onclick: () => { act(); next.focus({ preventScroll: true }); } }, text);
  const status = h("span", { id: "log-status", role: "status" }, "Loading the logs…");
  const allTimes = action("log-all-times", "Show all times", reset, list);
  const clear = action("log-clear", "Clear filters", () => { clearLogFilter(); updateLogs(); }, search);
  const fresh = action("log-new", "", () => { view.all = true; select(null); list.scrollTop = list.scrollHeight; }, list);
  Object.assign(logParts, { search, node, level, status, list, allTimes, clear, fresh });
  return section("logs", "Logs", h("div", { class: "tools" }, search, node, level), h("p", { class: "keys tools" }, clear, allTimes, status, fresh), list, h("div", { id: "part-omitted" }));
}

// Changes some of the filters, and their controls.
function setLogFilter(change) {
  Object.assign(logFilter, change);
  const terms = [...logFilter.search.matchAll(/["“”]([^"“”]+)["“”]?|\S+/g)].map(([word, phrase]) => phrase ?? word);
  logFilter.words = terms.map((term) => new RegExp(term.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "i"));
  for (const name of ["search", "node", "level"]) if (logParts[name].value !== String(logFilter[name])) logParts[name].value = logFilter[name];
}
const clearLogFilter = () => setLogFilter({ search: "", node: "", level: 0, message: null });
function passesFilter(line) {
  const { words, node, level, message } = logFilter;
  return line.level >= level && (!node || line.source.node === node) && (!message || line.message === message) && words.every((word) => word.test(line.text));
}

// Returns the lines that pass the filters, and says in the status line how many they are.
function filterLogs() {
  const { words, node, level, message } = logFilter;
  const [from, to] = view.selection ?? (view.all ? [-Infinity, Infinity] : [view.from, view.to]);
  const passing = logLines.filter(passesFilter), lines = passing.filter((line) => line.time >= from && line.time <= to);
  const isFiltered = words.length || node || level || message, outside = passing.length - lines.length;
  logParts.status.textContent = [count(lines.length, isFiltered ? "matching line" : "line"), from !== -Infinity && ` from ${formatTime(from)} to ${formatTime(to)}`,
    message && " with the chosen message", outside > 0 && `; ${formatNumber(outside)} more at other times`, "."].filter(Boolean).join("");
  const unseen = lines.filter((line) => line.time > logList.seenUntil).length;
  logParts.fresh.textContent = `Show ${count(unseen, "new line")}`;
  [logParts.allTimes.hidden, logParts.clear.hidden, logParts.fresh.hidden] = [!outside, !isFiltered, !unseen];
  return lines;
}

// Applies the filters, and renders the first lines, the last ones of a page that follows a run, or those around `marked`.
function updateLogs(marked = null) {
  if (!logLines) return;
  logList.seenUntil = Infinity;
  const lines = filterLogs(), followsEnd = isFollowing && !view.selection;
  const first = Math.max(0, marked ? lines.indexOf(marked) - PAGE_LINES / 2 : followsEnd ? lines.length - PAGE_LINES : 0);
  Object.assign(logList, { lines, first, last: first + PAGE_LINES, marked });
  renderLogLines();
  const { list } = logParts, row = list.querySelector(".marked");
  list.scrollTop = row ? row.offsetTop - 40 : followsEnd ? list.scrollHeight : 0;
  saveView();
}

// Takes in the new lines of a run in progress without moving those that are shown.
function extendLogs(marked) {
  const { list } = logParts, top = list.scrollTop, old = logList.lines;
  logList.seenUntil = Math.min(logList.seenUntil, old.at(-1)?.time ?? -Infinity);
  const lines = filterLogs(), shown = old[logList.first];
  const first = Math.max(0, lines.findIndex((line) => line.time === shown?.time && line.text === shown.text));
  Object.assign(logList, { lines, first, last: first + Math.min(logList.last, old.length) - logList.first, marked });
  renderLogLines();
  list.scrollTop = top;
}

function renderLogLines() {
  const { lines, first, last } = logList, { list } = logParts;
  const more = (text, end, by) => h("button", { type: "button", class: "more", onclick: () => {
    const [top, height] = [list.scrollTop, list.scrollHeight];
    logList[end] = Math.max(0, logList[end] + by);
    renderLogLines();
    list.scrollTop = by < 0 ? top + list.scrollHeight - height : top;
    list.focus({ preventScroll: true });
  } }, text);
  preserveView(list, () => {
    list.replaceChildren();
    populate(list, {}, [first > 0 && more(`Show earlier lines (${formatNumber(first)})`, "first", -PAGE_LINES), lines.slice(first, last).map(logRow),
      last < lines.length && more(`Show later lines (${formatNumber(lines.length - last)})`, "last", 3 * PAGE_LINES)]);
  });
}

// The lines are no tab stops, because the tables would be hundreds of tabs away.
function moveInLogs(event) {
  const by = { ArrowUp: -1, ArrowDown: 1 }[event.key], { list } = logParts;
  if (!by) return;
  event.preventDefault();
  const buttons = [...list.querySelectorAll("button")], at = buttons.indexOf(document.activeElement);
  const isInView = (button) => button.getBoundingClientRect().top >= list.getBoundingClientRect().top;
  (at < 0 ? buttons.find(isInView) : buttons[at + by])?.focus();
}

function logRow(line) {
  // With one group, `split` puts the matches at the odd positions.
  const parts = logFilter.words.length ? line.text.split(new RegExp(`(${logFilter.words.map((word) => word.source).join("|")})`, "i")) : [line.text];
  const text = parts.map((part, at) => at % 2 ? h("mark", {}, part) : part);
  const showContext = () => {
    clearLogFilter();
    updateLogs(line);
    logParts.list.querySelector(".marked button")?.focus({ preventScroll: true });
  };
  return h("div", { class: `line ${LEVELS[line.level]}${line === logList.marked ? " marked" : ""}`, onpointerenter: () => drawCursor(line.time) },
    h("button", { type: "button", tabindex: -1, title: "Show this line among all others", onclick: showContext }, formatTime(line.time, 1)),
    h("span", { style: `color:${color(line.source.hue, 36)}` }, line.source.label), h("span", {}, text));
}

// Lists the messages that are unusual in the interval of the selected network's first finding.
function notableMessages() {
  const { messages, cause } = data.logs, network = networkIndex;
  const choose = (at) => {
    clearLogFilter();
    logFilter.message = `${network}.${at}`;
    selectAndZoom(cause);
    goTo("logs");
  };
  const items = messages.map((message, at) => h("li", { class: LEVELS[message.level] },
    h("button", { type: "button", title: "Show these lines", onclick: () => choose(at) }, message.text), h("span", { class: "soft" }, message.description)));
  return items.length > 0 && h("div", { class: "notable" }, h("h4", {}, `Unusual in the logs from ${formatTime(cause[0])} to ${formatTime(cause[1])}`), h("ol", {}, items.slice(0, FIRST_MESSAGES)),
    items.length > FIRST_MESSAGES && h("details", {}, h("summary", {}, count(items.length - FIRST_MESSAGES, "more message")), h("ol", {}, items.slice(FIRST_MESSAGES))));
}

function omittedLogs() {
  const parts = data.logs.omitted.map((bytes, at) => bytes > 0 && `${formatValue(bytes, "bytes")} of ${at ? "later" : "earlier"} lines`).filter(Boolean);
  return parts.length ? h("p", { class: "keys warn" }, `${scopedTitle("The logs")} are too large for this page, which leaves out ${parts.join(" and ")}. `, h("code", {}, "trialnet logs"), " prints all of them.") : null;
}
