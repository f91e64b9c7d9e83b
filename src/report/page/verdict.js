// ---- header: verdict and summary

const VERDICTS = ["safety-violated", "liveness-failed", "expectation-failed", "infrastructure", "interrupted", "inconclusive", "passed"];
function verdict() {
  // With several networks, each also has its own verdict.
  if (page.outcome?.label && !networkName) return [page.outcome.label, page.outcome.is_met ? "good" : "bad"];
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
    const step = stepOf(first);
    return [h("a", { href: `#${scopedId("finding-0")}` }, capitalize(data.titles[first.code] ?? first.code)), ` ${findingLocation(first)}`.trimEnd(), `, ${formatMoment(first.since_ms)}`, step && `, ${describeStepOf(first)}`,
      first.faults.length ? `, during ${first.faults.length === 1 ? "the fault" : "the faults"} ${formatNames(first.faults.map((id) => `“${id}”`))}` : "", more ? `; and ${count(more, "more finding")}.` : "."];
  }
  if (report.verdict === "interrupted") return "No findings; stopped because another network failed.";
  const done = report.steps.filter((step) => step.state === "ok").length;
  const parts = [`${done} of ${count(report.steps.length, "step")} ${data.progress === "live" ? "done" : "passed"}`];
  if (injectedFaults.length) parts.push(`${count(injectedFaults.length, "fault")}${recoverySummary()}`);
  const waived = report.checks.filter((check) => check.step === undefined && !check.inapplicable && check.obligations.some(({ state }) => state === "waived")).length;
  return [`${parts.join("; ")}; no findings`, waived > 0 && data.progress !== "live" && ["; ", h("a", { href: `#${scopedId("checks")}` }, `${count(waived, "invariant")} waived`)], "."];
}
function describeStepOf(finding) {
  const step = stepOf(finding);
  return `${step.index === finding.step || stepEnd(step) >= finding.since_ms ? "in" : "after"} step ${step.index + 1}`;
}
// Returns the lines about the whole scenario: its description, its `[outcome]` and its suite.
function scenarioNotes() {
  const { outcome } = page;
  return [outcome && h("p", { id: "outcome" }, `The scenario expects ${outcome.expected}. `, outcome.mismatch ? `${capitalize(outcome.mismatch)}.` : "The run had this result."),
    data.description && h("p", { class: "soft" }, `Scenario: ${data.description}`)];
}
const suiteLink = () => page.suite && h("a", { id: "suite", href: page.suite }, "All runs of the suite");
function head() {
  const last = data.quorum.length ? data.quorum[data.quorum.length - 1] : 0;
  const { compared, total } = report.coverage;
  const stall = data.longest_stall && injectedFaults.find((fault) => onset(fault) < data.longest_stall[0] + data.longest_stall[1] && faultEnd(fault) > data.longest_stall[0]);
  const cards = [
    [String(last), data.progress === "live" ? "quorum height" : "last quorum height", "height"],
    [data.longest_stall ? formatDuration(data.longest_stall[1]) : "–", `longest stall${stall ? `, during ${stall.id}` : ""}`],
    // Beside a finding, this would read as if the nodes agreed.
    !report.findings.length && [total ? `${Math.min(100, Math.floor(100 * compared / total))} %` : "–", `of the heights up to the last step compared between nodes (${compared} of ${total})`],
    [String(injectedFaults.length), injectedFaults.length === 1 ? "fault" : "faults"],
    [String(report.findings.length), report.findings.length === 1 ? "finding" : "findings"],
    [formatDuration((data.teardown ?? data.end) - (data.ready ? 0 : data.start)), data.ready ? data.progress === "live" ? "since ready" : "from ready to the end" : data.progress === "live" ? "since the start; not ready yet" : "total; never ready"],
  ];
  const [status, kind] = verdict();
  return h("div", {},
    h("div", { class: "top" }, h("span", { class: `badge ${kind}`, id: scopedId("verdict") }, status), networkName ? h("h2", {}, networkName) : [h("h1", {}, data.scenario), suiteLink()]),
    h("p", { class: "lead" }, summary()),
    !networkName && scenarioNotes(),
    // After a failure, the first screen is needed for its cause.
    h("div", { class: report.findings.length ? "figures" : "cards" }, cards.filter(Boolean).map(([value, name, id]) => h("div", { class: "card" }, h("b", { id: id && scopedId(id) }, value), h("span", {}, name)))));
}
// The header of a scenario with several networks: the most severe verdict, and then each network's own header.
function headOfNetworks() {
  const verdicts = eachNetwork(() => {
    const worst = data.progress === "finished" ? report.verdict : report.findings[0]?.class ?? "passed";
    // A network that was stopped because another one failed has no findings, and does not decide the verdict.
    return [VERDICTS.indexOf(worst) + (report.findings.length || worst === "passed" ? 0 : 1.5), verdict()];
  });
  const [status, kind] = page.outcome?.label ? verdict() : verdicts.sort(([a], [b]) => a - b)[0][1];
  return h("div", {},
    h("div", { class: "top" }, h("span", { class: `badge ${kind}`, id: "verdict" }, status), h("h1", {}, page.scenario), suiteLink()),
    scenarioNotes(),
    eachNetwork(() => h("div", { class: "network" }, head())));
}

// ---- active faults and manual healing

let healStatus = null, disconnected = false;
function activeFaults() {
  if (data.progress !== "live") return null;
  const on = injectedFaults.filter((fault) => onset(fault) !== null && !fault.skipped && fault.revert_verified_ms === null && !data.restart_faults.includes(fault.id));
  const rows = on.map((fault) => {
    const ending = fault.reverted_ms !== null || (fault.manual_heal_ms ?? null) !== null;
    const target = { name: qualified(fault.id), path: networkName ? `${networkIndex}:${fault.id}` : fault.id, description: describeFault(fault) };
    return h("li", {}, h("span", {}, h("b", {}, target.name), ` ${describeFault(fault)}, since ${formatTime(onset(fault))}`),
      ending ? h("span", { class: "soft" }, "reverting") : h("button", { type: "button", class: "heal", "data-fault": fault.id, onclick: () => confirmHeal(target) }, "Heal"));
  });
  return h("section", { id: scopedId("active-faults"), class: "card active-faults", "aria-label": "Active faults" },
    rows.length ? h("ul", {}, rows) : h("p", { class: "soft" }, `No active faults${networkName ? ` in ${networkName}` : ""}.`), healStatus && h("p", { class: "warn", role: "status" }, healStatus),
    disconnected && h("p", { class: "warn", role: "status", id: scopedId("lost") }, "Connection to trialnet lost. Showing the last received data while reconnecting."));
}
function confirmHeal(target) {
  const close = () => dialog.remove();
  const dialog = h("dialog", { "aria-labelledby": "confirm-heal", onclose: close },
    h("h3", { id: "confirm-heal" }, `Heal ${target.name} now?`),
    h("p", {}, `This reverts the fault early: ${target.description}. The run continues, and its report records the manual heal. Expectations that need the fault to be active, such as a halt, become inconclusive.`),
    h("div", { class: "tools" },
      h("button", { type: "button", autofocus: true, onclick: close }, "Cancel"),
      h("button", { type: "button", class: "confirm", onclick: () => { close(); heal(target); } }, "Heal now")));
  document.body.append(dialog);
  dialog.showModal();
}
async function heal({ name: id, path }) {
  const setStatus = (text) => { healStatus = text; updatePart("active-faults", perNetwork(activeFaults)); };
  setStatus(`Healing ${id}…`);
  try {
    const response = await fetch(`heal/${encodeURIComponent(path)}`, { method: "POST" });
    const reply = await response.json();
    setStatus(reply.Err ? `${id} was not healed: ${reply.Err}.` : `${id} was healed manually.`);
  } catch (error) {
    setStatus(`${id} was not healed: ${error.message}.`);
  }
}

// ---- findings

// The milliseconds before and after a finding that are selected, unless the interval of its cause is known.
const FINDING_MARGIN = 3000;
const findingInterval = (finding, at) => (at === 0 && data.logs.cause) || [finding.since_ms - FINDING_MARGIN, finding.since_ms + FINDING_MARGIN];
// A finding has the figures of the moment at which it was made, and the stall may have gone on.
function describeWholeStall(finding) {
  const [from, length] = data.longest_stall ?? [];
  return Math.abs(from - finding.since_ms) < 1000 && ["in all", `${formatDuration(length)} without a block; the time above ends when the limit was exceeded`];
}
function findings() {
  const describeById = (id) => [id, ...faults.filter((fault) => fault.id === id).map(describeFault)].join(": ");
  const list = report.findings.map((finding, at) => {
    const rows = [
      // An infrastructure error has no expected state, only a message.
      finding.expected && ["expected", finding.expected], [finding.expected ? "observed" : "error", finding.observed],
      finding.excuse && ["excuse", `${finding.excuse.cause}, so ${finding.excuse.code} is not blamed on the chain`],
      ["since", formatMoment(finding.since_ms)],
      finding.code === "liveness/stall" && describeWholeStall(finding),
      ["active faults", finding.faults.map(describeById).join("; ") || "none"],
      stepOf(finding) && ["step", `${describeStepOf(finding)}: ${stepOf(finding).title}`],
    ].filter(Boolean);
    const interval = findingInterval(finding, at);
    return h("div", { class: `card finding ${severity(finding.class) === "warn" ? "warn" : ""}`, id: scopedId(`finding-${at}`), tabindex: -1 },
      h("h3", {}, capitalize(data.titles[finding.code] ?? finding.code), " ", h("span", { class: "soft" }, findingLocation(finding), " ", h("code", {}, finding.code))),
      h("dl", {}, rows.map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)])),
      at === 0 && notableMessages(),
      finding.diagnosis?.length > 0 && h("details", { open: finding.diagnosis.length === 1 }, h("summary", {}, "State of the nodes"), finding.diagnosis.map((line) => h("p", {}, line))),
      h("div", { class: "tools" }, h("button", { type: "button", onclick: () => showInterval(interval) }, "Show in timeline and logs")),
    );
  });
  return list.length ? h("section", { id: scopedId("findings"), tabindex: -1, "aria-label": scopedTitle("Findings") }, list[0],
    list.length > 1 && h("details", {}, h("summary", {}, count(list.length - 1, "more finding")), list.slice(1))) : null;
}
