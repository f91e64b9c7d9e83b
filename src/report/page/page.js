// ---- node timelines

const nodeCharts = [];
function nodeTimelines() {
  const nodeChart = nodeCharts[networkIndex] = s("svg", { role: "group", "aria-label": "RPC status and process events of each node" });
  return h("details", { open: data.nodes.length <= 30, ontoggle: () => eachNetwork(bands) }, h("summary", {}, scopedTitle("RPC status and process events")), h("div", { class: "chart" }, nodeChart),
    h("p", { class: "keys" }, "Green: responding. Gray: connection refused. Amber: timeout, broken connection or invalid response. Violet: port-forward unavailable. Pale: not observed. Triangle: process started. Cross: process exited. Half height: repeated RPC failures. Text: newly reported version."));
}
function bands() {
  const nodeChart = nodeCharts[networkIndex];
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
  const statistic = (node, name, of) => {
    const series = report.series?.find((one) => one.name === name && one.node === node.name), value = series?.statistics[of];
    return value === undefined ? null : formatValue(value, series.unit);
  };
  const change = (node, name) => [...new Set([statistic(node, name, "first"), statistic(node, name, "last")])].join(" → ");
  const blocks = formatNumber(report.participation_blocks ?? 0);
  const columns = [
    ["node", (node) => qualified(node.name)],
    ["role", (node) => node.role],
    ["reported version", (node) => [...new Set(node.versions.map(([, version]) => version))].join(" → ") || node.version],
    ["highest height, with the teardown", (node) => Math.max(0, ...node.heights.map((piece) => piece[piece.length - 1]))],
    ["power", (node) => node.powers.map(([, power]) => power).join(" → ")],
    [`proposed of ${blocks}`, (node) => statistic(node, "proposed", "last")],
    [`signed of ${blocks}`, (node) => statistic(node, "signed", "last")],
    ["mean CPU", (node) => statistic(node, "cpu", "mean")],
    ["memory", (node) => change(node, "memory")],
    ["data size", (node) => change(node, "data_size")],
    ["peers (min to max)", (node) => node.peers && `${node.peers[0]} (${node.peers[1]} to ${node.peers[2]})`],
    ["RPC ms (median / p99 / max)", (node) => node.latency?.join(" / ")],
    ["restarts", (node) => String(node.restarts)],
  ].filter(([, cell]) => data.nodes.some(cell));
  const rows = data.nodes.map((node) => columns.map(([, cell]) => String(cell(node) || "–")));
  return table(columns.map(([name]) => name), rows, columns.map((_, at) => at).slice(3));
}

function table(heads, rows, numbers) {
  const kind = (at) => numbers.includes(at) ? "number" : null;
  return h("div", { class: "scroll", tabindex: 0 }, h("table", {},
    h("thead", {}, h("tr", {}, heads.map((name, at) => h("th", { scope: "col", class: kind(at) }, name)))),
    h("tbody", {}, rows.map((cells) => h("tr", {}, cells.map((cell, at) => h("td", { class: kind(at) ?? (String(cell).length > 40 ? "wide" : null) }, cell)))))));
}

const recovery = (fault) => fault.skipped ? `skipped: ${fault.skipped}` : Object.keys(fault.dropped ?? {}).length ? `dropped on ${formatNames(Object.keys(fault.dropped))}` : fault.recovery_ms === null ? "–" : `${formatDuration(fault.recovery_ms)} ± ${formatDuration(data.poll)}`;
function faultTable() {
  const listed = report.faults.filter((fault) => !data.upgrade_faults.includes(fault.id));
  if (!listed.length) return null;
  const after = (from, to) => from === null || to === null ? "–" : formatDuration(to - from);
  const rows = listed.map((fault) => [fault.id, fault.kind, recovery(fault),
    `${after(fault.verified_ms, fault.reverted_ms)}${(fault.manual_heal_ms ?? null) === null ? "" : ", healed manually"}`, fault.blocks ?? "–", formatNames(fault.targets) || "–",
    formatTime(fault.planned_ms), after(fault.planned_ms, fault.injected_ms), after(fault.injected_ms, fault.verified_ms), after(fault.reverted_ms, fault.revert_verified_ms)]);
  return section("faults", "Faults", table(["fault", "kind", "time to recovery", "active for", "blocks committed", "targets", "planned at", "→ injected", "→ verified", "revert → verified"], rows, [2, 3, 4, 6, 7, 8, 9]));
}

function loadTable() {
  const rate = (value) => value === null ? "–" : value.toFixed(value < 100 ? 1 : 0);
  const rows = (report.load ?? []).map((one) => [one.load, one.name, formatDuration(one.duration_ms),
    ...[one.offered, one.sent, one.accepted, one.committed].map(rate),
    one.latency_ms?.map((time) => formatDuration(time)).join(" / ") ?? "–", one.limit ? spaced(one.limit) : "–"]);
  const heads = ["load", "period", "duration", "offered tx/s", "sent", "accepted", "committed", "p50 / p95 / p99"];
  const ramps = (report.ramps ?? []).map(({ load, sustained, limit }) => h("p", {}, `${load}: ${(sustained ?? null) === null ? "no stage was sustained" : `highest sustained rate ${sustained} tx/s`}${limit ? `; limit: ${spaced(limit)}` : ""}.`));
  return rows.length ? section("load", "Load", ramps, table([...heads, "limit"], rows, [2, 3, 4, 5, 6, 7])) : null;
}

// One row for each message type or operation, with its successes on each version. Those without any come last.
function inputTable() {
  const versions = report.inputs ?? [];
  const names = [...new Set(versions.flatMap((one) => Object.keys(one.kinds)))].sort();
  const total = (name) => versions.reduce((sum, one) => sum + (one.kinds[name]?.succeeded ?? 0), 0);
  const error = (name) => versions.map((one) => one.kinds[name]?.last_error).filter(Boolean).at(-1) ?? "not tried";
  const rows = [...names.filter(total), ...names.filter((name) => !total(name))].map((name) =>
    [name, ...versions.map((one) => String(one.kinds[name]?.succeeded ?? "–")), total(name) ? "" : error(name)]);
  const heads = ["message type or operation", ...versions.map((one) => `succeeded on ${one.version}`), "last error, if it never succeeded"];
  const differences = Object.entries(report.differences ?? {}).map(([node, ways]) => h("p", {}, `${node} differed by ${ways.join("; ")}.`));
  const coverage = rows.length ? table(heads, rows, versions.map((_, at) => at + 1)) : null;
  return coverage || differences.length ? section("inputs", "Generated inputs", differences, coverage) : null;
}

function upgradeTable() {
  const rows = (report.upgrades ?? []).flatMap((upgrade) => upgrade.nodes.map((one) => {
    const after = (from, to) => from === null || to === null || from === undefined || to === undefined ? "–" : formatDuration(to - from);
    const end = one.failed_ms !== null ? h("span", { class: "bad" }, `failed at ${formatTime(one.failed_ms)}`) : one.gated_ms !== null ? h("span", { class: "good" }, one.rollback ? "rolled back" : "gate passed") : "–";
    return [upgrade.id, one.node, `${one.from} → ${one.to}${one.rollback ? " (rollback)" : ""}`, formatTime(one.begun_ms), after(one.begun_ms, one.replaced_ms), after(one.replaced_ms, one.verified_ms), [one.reported_version ?? "–", one.genesis].filter(Boolean).join("; "), after(0, one.migration_ms), after(one.verified_ms, one.gated_ms), end];
  }));
  if (!rows.length) return null;
  const mixed = (report.mixed_versions ?? []).map((one) => h("p", {}, `${one.versions.join(" and ")}: ${formatTime(one.from_ms)} to ${one.to_ms === null ? "the end" : formatTime(one.to_ms)}`));
  return section("upgrades", "Upgrades", table(["upgrade", "node", "versions", "started", "→ replaced", "→ verified", "reported version", "migration", "→ gate", ""], rows, [3, 4, 5, 7, 8]), mixed, report.upgrades.flatMap(releaseNote));
}

function releaseNote({ id, release }) {
  if (!release) return [];
  const binary = (role, one) => [role, one.version, one.reported || "–", h("code", {}, one.checksums.join(" ") || "–")];
  const changes = release.changes?.Ok?.map((one) => [one.name, one.old ?? "–", one.new ?? "–"]);
  const summary = release.changes?.Err ? ` The changes are unknown: ${release.changes.Err}` : changes?.length === 0 ? " No module version and no parameter changed." : "";
  return [
    h("h3", {}, `Release note of ${id}`),
    h("p", {}, `The chain made no block for ${formatDuration(release.downtime)}${release.height === null ? "" : ` at height ${release.height}`}.${summary}`),
    table(["binary", "name", "reported version", "SHA-256"], [binary("old", release.old), binary("new", release.new)], []),
    ...(changes?.length ? [table(["module version or parameter", "before", "after"], changes, [])] : []),
  ];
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

function checks() {
  const describeExemption = ({ nodes, cause, duration_ms: time }) => `${nodes.length ? `${formatNames(nodes)} ` : ""}exempt ${time ? `for ${formatDuration(time[0])} of ${formatDuration(time[1])} (${cause})` : `during ${cause}`}`;
  const evidence = (check) => [check.extent, ...(check.exemptions ?? []).map(describeExemption)].filter(Boolean).join("; ") || "–";
  const rows = report.checks.filter((check) => check.step === undefined).flatMap((check) => check.obligations.map(({ state, nodes, reason }) =>
    [check.name, state, nodes.length ? formatNames(nodes) : "the network", reason ?? evidence(check)]));
  const colors = { failed: "bad", unchecked: "warn", waived: "soft", held: "good" }, order = Object.keys(colors);
  rows.sort((a, b) => order.indexOf(a[1]) - order.indexOf(b[1]));
  for (const row of rows) row[1] = h("span", { class: colors[row[1]] }, row[1]);
  return rows.length && data.progress !== "live" ? section("checks", "Checks", table(["check", "state", "nodes", "evidence"], rows, [])) : null;
}

function files() {
  const link = (path) => h("li", {}, h("a", { href: `./${path.split("/").map(encodeURIComponent).join("/")}` }, path));
  const group = (name, paths) => paths.length > 0 && h("details", {}, h("summary", {}, `${name} (${count(paths.length, "file")})`), h("p", { class: "keys" }, "These links work only while this page is in its run directory."), h("ul", { class: "files" }, paths.map(link)));
  return section("files", "Scenario and files", h("pre", { id: "scenario", tabindex: 0 }, page.scenario_text),
    group("Diagnostics: the nodes' state at the failure", page.files.filter((path) => /(^|\/)diagnostics\//.test(path))),
    group("Complete logs", page.files.filter((path) => /(^|\/)logs\//.test(path))));
}

function foot() {
  const timings = Object.entries(report.timings).map(([name, ms]) => `${name} ${formatDuration(ms)}`).join(" · ");
  const delays = data.poll_delays.length ? `Polling was delayed ${count(data.poll_delays.length / 2, "time")}, by up to ${formatDuration(data.poll_delays.reduce((max, by, at) => at % 2 ? Math.max(max, by) : max, 0))}. ` : "";
  const disabled = report.disabled_invariants.length ? `Not checked: ${report.disabled_invariants.map(spaced).join(", ")}. ` : "";
  return h("footer", {}, h("p", {}, networkName && `${networkName}: `, `${data.backend} · seed ${data.seed} · ${count(data.nodes.length, "node")}${data.clusters.length ? ` (${data.clusters.join("; ")})` : ""} · ready ${formatUtc(0)} · run ${data.run} · trialnet ${data.trialnet}`),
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
function contents() {
  const sections = [...document.querySelectorAll("main section[id]")];
  return h("nav", { "aria-label": "Sections" }, sections.map((one) => h("a", { href: `#${one.id}` }, one.getAttribute("aria-label"))));
}
function refresh() {
  updatePart("head", isCombined() ? headOfNetworks() : head());
  updatePart("active-faults", perNetwork(activeFaults));
  updatePart("findings", perNetwork(findings));
  updatePart("faults", perNetwork(faultTable));
  updatePart("load", perNetwork(loadTable));
  updatePart("inputs", perNetwork(inputTable));
  updatePart("upgrades", perNetwork(upgradeTable));
  updatePart("blocks", perNetwork(blocks));
  updatePart("steps", perNetwork(stepTable));
  updatePart("checks", perNetwork(checks));
  updatePart("nodes", perNetwork(nodeTable));
  updatePart("foot", perNetwork(foot));
  updatePart("contents", contents());
  updatePart("legend", nodeButtons());
  updatePart("lanes", laneButtons());
  updatePart("omitted", perNetwork(omittedLogs));
  draw();
  loadLogs();
}

// Selects the interval of the cause of a failure; with several networks, of the first that has one.
function showCause() {
  const cause = eachNetwork(() => data.logs.cause).find(Boolean);
  if (cause) selectAndZoom(cause);
}

// Applies a JSON patch (RFC 6902) in place. The server sends only the operations add, remove and replace.
function applyPatch(root, patch) {
  for (const { op, path, value } of patch) {
    const keys = path.split("/").slice(1).map((key) => key.replaceAll("~1", "/").replaceAll("~0", "~"));
    const last = keys.pop(), parent = keys.reduce((object, key) => object[key], root);
    if (Array.isArray(parent)) parent.splice(last, op === "add" ? 0 : 1, ...(op === "remove" ? [] : [value]));
    else if (op === "remove") delete parent[last];
    else parent[last] = value;
  }
  return root;
}
// Whether a mouse button or a finger is down, and whether an update is waiting for its release. An update replaces
// elements, which would lose the click.
let isPressed = false, isOutdated = false;
function refreshUnlessPressed() {
  isOutdated = isPressed;
  if (isOutdated) return;
  refresh();
  if (data.progress !== "live" && !view.selection && !isReadingLogs()) showCause();
}
function deferUpdatesWhilePressed() {
  window.addEventListener("pointerdown", (event) => { isPressed = event.button === 0 && !event.target.closest("select"); }, true);
  // The click follows the release.
  const release = () => setTimeout(() => { isPressed = false; if (isOutdated) refreshUnlessPressed(); });
  for (const name of ["pointerup", "pointercancel", "contextmenu"]) window.addEventListener(name, release);
}
function follow() {
  const events = new EventSource("events");
  const renew = (next) => {
    const length = view.to - view.from, tail = !view.all && view.to >= runRange[1];
    setData(next);
    // If the view shows the end of the run, keep following it.
    if (tail) [view.from, view.to] = [runRange[1] - length, runRange[1]];
    refreshUnlessPressed();
    if (data.progress !== "live") events.close();
  };
  // Each connection starts with a full snapshot, so nothing is lost after a reconnect.
  events.addEventListener("snapshot", (event) => { disconnected = false; renew(JSON.parse(event.data)); });
  events.addEventListener("change", (event) => renew(applyPatch(page, JSON.parse(event.data))));
  events.addEventListener("error", () => {
    disconnected = true;
    updatePart("active-faults", perNetwork(activeFaults));
    // The browser reconnects automatically, unless the response was not an event stream.
    if (events.readyState === EventSource.CLOSED) setTimeout(follow, 3000);
  });
}

setData(JSON.parse(document.getElementById("data").textContent));
const part = (name) => h("div", { id: `part-${name}` });
document.getElementById("head").append(part("head"), part("active-faults"), part("contents"));
document.getElementById("main").append(part("findings"), figure(), logViewer(), part("faults"), part("load"), part("inputs"), part("upgrades"), part("blocks"), part("steps"), part("checks"),
  section("nodes", "Nodes", eachNetwork(nodeTimelines), h("p"), part("nodes")), files(), part("foot"));
width = chart.clientWidth || width;
isFollowing = data.progress === "live";
refresh();
if (!restoreView()) showCause();
followAddress();
if (isFollowing) {
  deferUpdatesWhilePressed();
  follow();
}
