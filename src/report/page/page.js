"use strict";
// Everything that a node or a program said goes into the page as text, never as markup.
(() => {
  const NS = "http://www.w3.org/2000/svg";
  const HUES = [214, 28, 150, 330, 262, 190, 50, 0, 100, 300];
  const MANY = 12;
  const HISTOGRAMS = 30;
  let data, report, faults, struck, highest, whole;

  // ---- making elements

  function fill(element, attributes, children) {
    for (const [name, value] of Object.entries(attributes || {})) {
      if (value === null || value === undefined || value === false) continue;
      if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
      else element.setAttribute(name, value === true ? "" : value);
    }
    element.append(...children.flat(9).filter((child) => child !== null && child !== undefined && child !== false));
    return element;
  }
  const h = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
  const s = (tag, attributes, ...children) => fill(document.createElementNS(NS, tag), attributes, children);
  const title = (text) => s("title", {}, text);
  const section = (id, name, ...rest) => h("section", { id, "aria-label": name }, h("h2", {}, name), rest);

  // ---- words

  const round = (value, digits) => Number(value.toFixed(digits));
  function span(ms) {
    if (ms === null || ms === undefined) return "–";
    const size = Math.abs(ms);
    if (size < 1000) return `${Math.round(ms)} ms`;
    if (size < 120000) return `${round(ms / 1000, size < 10000 ? 2 : 1)} s`;
    return `${Math.floor(size / 60000) * Math.sign(ms)} min ${Math.round((size % 60000) / 1000)} s`;
  }
  function moment(ms, step) {
    if (ms === null || ms === undefined) return "–";
    const digits = step && step < 1000 ? (step < 100 ? 2 : 1) : step ? 0 : 1;
    const size = Math.abs(ms);
    const sign = ms < 0 ? "−" : "";
    if (size < 100000) return `${sign}${(size / 1000).toFixed(digits)} s`;
    const minutes = Math.floor(size / 60000);
    return `${sign}${minutes}:${((size % 60000) / 1000).toFixed(digits).padStart(digits ? 3 + digits : 2, "0")}`;
  }
  const upper = (text) => text.charAt(0).toUpperCase() + text.slice(1);
  const count = (number, noun) => `${number} ${noun}${number === 1 ? "" : "s"}`;
  const spaced = (word) => word.replaceAll("-", " ");
  function names(list) {
    return list.length > 6 ? `${list.slice(0, 5).join(", ")} and ${list.length - 5} more` : list.join(", ");
  }
  const clock = (ms) => new Date(data.wall + ms).toISOString().replace("T", " ").slice(0, 23) + " UTC";
  const shade = (verdict) => verdict === "passed" ? "good" : ["infrastructure", "interrupted", "inconclusive"].includes(verdict) ? "warn" : "bad";
  const place = (finding) => [finding.node && `on ${finding.node}`, finding.height !== null && `at height ${finding.height}`].filter(Boolean).join(" ");
  const struckWords = (fault) => data.told[fault.id] ?? `${fault.kind} on ${names(fault.targets)}`;

  // ---- series: flat lists of time and value in turn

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
  // The stretches in which enough nodes were observed to know the quorum's height.
  function known(from, to) {
    const list = [];
    for (const [gone, back] of data.unseen) {
      if (gone > from) list.push([from, Math.min(gone, to)]);
      from = Math.max(from, back);
    }
    return from < to ? [...list, [from, to]] : list;
  }
  // For how long of a stretch they were not.
  const missed = (from, to) => data.unseen.reduce((sum, [gone, back]) => sum + Math.max(0, Math.min(to, back) - Math.max(from, gone)), 0);

  const onset = (fault) => fault.verified_ms ?? fault.injected_ms ?? fault.planned_ms;
  const over = (fault) => fault.reverted_ms ?? fault.revert_verified_ms ?? data.removal ?? data.end;
  const recovered = (fault) => fault.recovery_ms === null || fault.revert_verified_ms === null ? null : fault.revert_verified_ms + fault.recovery_ms;
  const stepEnd = (step) => step.ended_ms ?? data.removal ?? data.end;
  const lasts = (fault) => Math.max(over(fault), fault.revert_verified_ms ?? 0, recovered(fault) ?? 0);

  // The height at which a node without a block is drawn.
  let floor = 0;
  // Takes data in, the first time or as they are now.
  function take(next) {
    data = next;
    report = data.report;
    faults = report.faults.filter((fault) => fault.planned_ms !== null);
    // The batches of upgrades have a table of their own.
    struck = faults.filter((fault) => fault.kind !== "upgrade");
    whole = [data.start, Math.max(data.end, data.start + 1)];
    // The highest height that any node had reached, by time.
    const points = [];
    for (const node of data.nodes) for (const piece of node.heights)
      for (let i = 0; i < piece.length; i += 2) points.push([piece[i], piece[i + 1]]);
    points.sort((a, b) => a[0] - b[0]);
    // Nodes report 0 before their first block, whatever the chain's initial height is.
    floor = points.reduce((least, [, height]) => height > 0 ? Math.min(least, height) : least, Infinity);
    floor = floor === Infinity ? 0 : floor - 1;
    highest = [];
    let most = -1;
    for (const [time, height] of points) if (height > most) { most = height; highest.push(time, height); }
  }

  // ---- the head: what became of it, in a word and in a sentence

  function verdict() {
    const proved = report.findings.filter((finding) => finding.code !== "run/cut-off");
    if (data.life === "whole") return [spaced(report.verdict), shade(report.verdict)];
    const far = proved.length ? `, so far ${spaced(proved[0].class)}` : "";
    if (data.life === "cut-off") return [`cut off${far}`, proved.length ? shade(proved[0].class) : "warn"];
    return [`${data.phase ?? "beginning"}${far}`, proved.length ? shade(proved[0].class) : "live"];
  }
  // The network is whole only when it has recovered from every fault.
  function aftermath() {
    const real = struck.filter((fault) => !fault.skipped);
    const open = real.filter((fault) => fault.recovery_ms === null).map((fault) => fault.id);
    if (open.length) return `, no recovery from ${names(open)} ${data.life === "live" ? "yet" : "was seen"}`;
    return real.length ? `, the network was whole again within ${span(Math.max(...real.map((fault) => fault.recovery_ms)))}` : "";
  }
  function sentence() {
    const first = report.findings[0];
    if (first) {
      const more = report.findings.length - 1;
      return [h("a", { href: "#finding-0" }, upper(data.titles[first.code] ?? first.code)), ` ${place(first)}, ${moment(first.since_ms)} from ready`,
        first.faults.length ? ` while ${names(first.faults)} was on` : "", more ? `; and ${count(more, "more finding")}.` : "."];
    }
    const done = report.steps.filter((step) => step.state === "ok").length;
    const parts = [`${done} of ${count(report.steps.length, "step")} ${data.life === "live" ? "done" : "held"}`];
    if (struck.length) parts.push(`${count(struck.length, "fault")}${aftermath()}`);
    return `${parts.join("; ")}; nothing was found.`;
  }
  function head() {
    const last = data.quorum.length ? data.quorum[data.quorum.length - 1] : 0;
    const { compared, of } = report.coverage;
    const still = data.longest && struck.find((fault) => onset(fault) < data.longest[0] + data.longest[1] && over(fault) > data.longest[0]);
    const cards = [
      [String(last), "height of the quorum", "height"],
      [data.longest ? span(data.longest[1]) : "–", `longest time without a block${still ? `, under ${still.id}` : ""}`],
      [of ? `${Math.min(100, Math.floor(100 * compared / of))} %` : "–", `of heights compared between nodes (${compared} of ${of})`],
      [String(struck.length), struck.length === 1 ? "fault" : "faults"],
      [String(report.findings.length), report.findings.length === 1 ? "finding" : "findings"],
      [span((data.removal ?? data.end) - (data.ready ? 0 : data.start)), data.ready ? data.life === "live" ? "since ready" : "from ready to the end" : data.life === "live" ? "since the start; not ready yet" : "until the end; never ready"],
    ];
    const [word, kind] = verdict();
    return h("div", {},
      h("div", { class: "top" }, h("span", { class: `badge ${kind}`, id: "verdict" }, word), h("h1", {}, data.scenario)),
      h("p", { class: "lead" }, sentence()),
      data.about && h("p", { class: "soft" }, `The scenario says: “${data.about}”`),
      h("div", { class: "cards" }, cards.map(([value, name, id]) => h("div", { class: "card" }, h("b", { id }, value), h("span", {}, name)))));
  }

  // ---- what is on now, and ending it by hand

  let answer = null, lost = false;
  function present() {
    if (data.life !== "live") return null;
    const on = struck.filter((fault) => onset(fault) !== null && !fault.skipped && fault.revert_verified_ms === null && fault.kind !== "restart");
    const rows = on.map((fault) => {
      const ending = fault.reverted_ms !== null || (fault.by_hand_ms ?? null) !== null;
      return h("li", {}, h("span", {}, h("b", {}, fault.id), ` ${struckWords(fault)}, since ${moment(onset(fault))}`),
        ending ? h("span", { class: "soft" }, "ending") : h("button", { type: "button", class: "heal", "data-fault": fault.id, onclick: () => ask(fault) }, "Heal"));
    });
    return h("section", { id: "present", class: "card", "aria-label": "On now" },
      rows.length ? h("ul", {}, rows) : h("p", { class: "soft" }, "No fault is on."), answer && h("p", { class: "warn", role: "status" }, answer),
      lost && h("p", { class: "warn", role: "status", id: "lost" }, "Trialnet does not answer: what is here is the last that it said. It is asked again and again."));
  }
  function ask(fault) {
    const close = () => dialog.remove();
    const dialog = h("dialog", { "aria-labelledby": "ask", onclose: close },
      h("h3", { id: "ask" }, `Heal ${fault.id} now?`),
      h("p", {}, `What is on is: ${struckWords(fault)}. It ends before its time; the run goes on, and its report says that it was ended by hand; what had to be seen while it was on, such as a halt, becomes inconclusive.`),
      h("div", { class: "tools" },
        h("button", { type: "button", autofocus: true, onclick: close }, "Leave it on"),
        h("button", { type: "button", class: "sure", onclick: () => { close(); heal(fault.id); } }, "Heal it now")));
    document.body.append(dialog);
    dialog.showModal();
  }
  async function heal(id) {
    const say = (text) => { answer = text; put("present", present()); };
    say(`${id} is being healed.`);
    try {
      const response = await fetch(`heal/${encodeURIComponent(id)}`, { method: "POST" });
      const reply = await response.json();
      say(reply.Err ? `${id} was not healed: ${reply.Err}.` : `${id} was healed by hand.`);
    } catch (error) {
      say(`${id} was not healed: ${error.message}.`);
    }
  }

  // ---- findings

  function findings() {
    const list = report.findings.map((finding, at) => {
      const rows = [
        ["expected", finding.expected], ["seen", finding.seen],
        ["since", `${moment(finding.since_ms)} from ready`],
        ["faults on", finding.faults.length ? finding.faults.join(", ") : "none"],
        finding.step !== undefined && finding.step !== null && ["step", `${finding.step + 1}. ${report.steps[finding.step]?.title ?? ""}`],
      ].filter(Boolean);
      return h("div", { class: `card finding ${shade(finding.class) === "warn" ? "warn" : ""}`, id: `finding-${at}`, tabindex: -1 },
        h("h3", {}, upper(data.titles[finding.code] ?? finding.code), " ", h("span", { class: "soft" }, place(finding))),
        h("p", { class: "soft" }, h("code", {}, finding.code), `, ${spaced(finding.class)}`),
        h("dl", {}, rows.map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)])),
        h("div", { class: "tools" }, h("button", { type: "button", onclick: () => around(finding.since_ms) }, "Show this moment")),
        (data.excerpts[at] ?? []).map((log) => h("details", { open: at === 0 },
          h("summary", {}, log.file, h("span", { class: "soft" }, log.timed ? ", around it" : ", its last lines")),
          h("pre", { tabindex: 0 }, log.lines.join("\n")))),
        data.life !== "live" && at >= data.excerpted && h("p", { class: "soft" }, `Logs are shown for the first ${data.excerpted} findings only; all are in logs/ of the run folder.`),
      );
    });
    return list.length ? section("findings", "Findings", list) : null;
  }

  // ---- the chart

  const view = { from: 0, to: 1, all: true, lag: false, chosen: new Set() };
  let chart, drawing, tip, width = 900, scale, plot;

  const everything = () => data.ready ? [Math.max(whole[0], -Math.max(1000, whole[1] * 0.03)), Math.max(whole[1], 1000)] : whole;
  const colour = (at, light) => {
    const dark = matchMedia("(prefers-color-scheme: dark)").matches && !matchMedia("print").matches;
    return `hsl(${HUES[at % HUES.length]} 65% ${dark ? 66 : light ?? 42}%)`;
  };

  // Steps of a time axis from a quarter of a minute on, in seconds: people read minutes and hours.
  const WHOLE = [15, 30, 60, 120, 300, 600, 1200, 1800, 3600, 7200, 21600, 43200, 86400];
  function ticks(from, to, room, timed) {
    const raw = (to - from) / Math.max(2, room);
    const power = 10 ** Math.floor(Math.log10(raw));
    const whole = timed && raw > 10000 && WHOLE.map((seconds) => seconds * 1000).find((n) => n >= raw);
    const step = whole || Math.max(1, [1, 2, 5, 10].map((n) => n * power).find((n) => n >= raw));
    const list = [];
    for (let at = Math.ceil(from / step) * step; at <= to && list.length < 100; at += step) list.push(Math.round(at));
    return { list, step };
  }

  function figure() {
    drawing = s("svg", { role: "group", "aria-label": "Heights, faults, steps and findings over time" });
    tip = h("div", { class: "tip", "aria-hidden": "true" });
    chart = h("div", { class: "chart", tabindex: 0, role: "application", "aria-label": "Chart over time. Arrow keys move, plus and minus zoom, 0 shows everything; with Shift, arrow keys read the heights at a moment." }, drawing, tip);
    const lagging = h("button", { type: "button", "aria-pressed": "false", onclick: () => { view.lag = !view.lag; lagging.setAttribute("aria-pressed", view.lag); draw(); } }, "Behind the highest");
    const tools = h("div", { class: "tools" },
      h("button", { type: "button", onclick: () => zoom(0.5) }, "Zoom in"),
      h("button", { type: "button", onclick: () => zoom(2) }, "Zoom out"),
      h("button", { type: "button", onclick: reset }, "Everything"), lagging);
    chart.addEventListener("keydown", (event) => {
      const step = (view.to - view.from) / 8;
      const by = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
      if (event.shiftKey && by) { event.preventDefault(); read(by); return; }
      const act = { ArrowLeft: () => pan(-step), ArrowRight: () => pan(step), "+": () => zoom(0.5), "=": () => zoom(0.5), "-": () => zoom(2), 0: reset, Home: reset }[event.key];
      if (act && !event.ctrlKey && !event.metaKey && !event.altKey) { event.preventDefault(); act(); }
    });
    let held = null;
    chart.addEventListener("pointerdown", (event) => { if (event.button === 0) held = pointed(event); });
    chart.addEventListener("pointermove", (event) => hover(event, held));
    chart.addEventListener("pointerleave", unread);
    chart.addEventListener("blur", unread);
    window.addEventListener("pointerup", (event) => {
      if (held === null) return;
      const [from, to] = [held, pointed(event)].sort((a, b) => a - b);
      held = null;
      if (scale && (to - from) > (view.to - view.from) * 0.015) show(from, to);
    });
    chart.addEventListener("dblclick", reset);
    const legend = h("div", { class: "legend", role: "group", "aria-label": "Nodes to set off" }, data.nodes.map((node, at) => {
      const button = h("button", { type: "button", "aria-pressed": "false", onclick: () => {
        if (view.chosen.has(at)) view.chosen.delete(at); else view.chosen.add(at);
        button.setAttribute("aria-pressed", view.chosen.has(at));
        draw();
      } }, h("span", { class: "swatch", style: `background:${colour(at)}` }), node.name);
      return button;
    }));
    new ResizeObserver(() => { const now = chart.clientWidth; if (now && now !== width) { width = now; draw(); } }).observe(chart);
    window.addEventListener("beforeprint", () => { document.querySelectorAll("details").forEach((element) => { element.open = true; }); draw(); });
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => draw());
    return section("time", "What happened", chart, tools, legend,
      h("p", { class: "keys" }, "Each curve is a node's height; where it is broken, nothing was observed. A fault is pale until its effect is verified and while it is taken back; the green line after it is the time to recovery, ± how often nodes are asked. Drag over a stretch to look closer, double click for everything; Shift and the arrow keys read the heights at a moment."));
  }

  const pointed = (event) => {
    const box = drawing.getBoundingClientRect();
    const share = (event.clientX - box.left - plot.left) / (plot.right - plot.left);
    return view.from + Math.min(1, Math.max(0, share)) * (view.to - view.from);
  };
  function show(from, to) {
    const least = 200;
    if (to - from < least) { const middle = (from + to) / 2; from = middle - least / 2; to = middle + least / 2; }
    view.from = Math.max(whole[0], from);
    view.to = Math.min(whole[1], to);
    if (view.to - view.from < least) view.to = view.from + least;
    view.all = false;
    draw();
  }
  function zoom(by) {
    const middle = (view.from + view.to) / 2, half = (view.to - view.from) / 2 * by;
    show(middle - half, middle + half);
  }
  function pan(by) {
    const length = view.to - view.from;
    const from = Math.min(Math.max(whole[0], view.from + by), Math.max(whole[0], whole[1] - length));
    show(from, from + length);
  }
  function reset() {
    view.all = true;
    draw();
  }
  function around(time) {
    const half = Math.max(3000, (whole[1] - whole[0]) * 0.05);
    show(time - half, time + half);
    chart.scrollIntoView({ block: "center" });
    chart.focus({ preventScroll: true });
  }

  function hover(event, held) {
    tip.setAttribute("aria-hidden", "true");
    if (scale) inspect(pointed(event), held);
  }
  // The same by keyboard, and aloud.
  function read(by) {
    const last = view.read >= view.from && view.read <= view.to ? view.read : (view.from + view.to) / 2;
    view.read = Math.min(view.to, Math.max(view.from, last + by * (view.to - view.from) / 50));
    tip.removeAttribute("aria-hidden");
    tip.setAttribute("role", "status");
    inspect(view.read, null);
  }
  function unread() {
    tip.style.display = "none";
    drawing.querySelectorAll(".cross,.select").forEach((element) => element.remove());
  }
  function inspect(time, held) {
    drawing.querySelectorAll(".cross,.select").forEach((element) => element.remove());
    const x = scale(time);
    drawing.append(s("line", { class: "cross", x1: x, x2: x, y1: plot.top, y2: plot.bottom }));
    if (held !== null) {
      const [a, b] = [scale(held), x].sort((one, other) => one - other);
      drawing.append(s("rect", { class: "select", x: a, width: b - a, y: plot.top, height: plot.bottom - plot.top }));
    }
    const seen = data.nodes.map((node) => [node.name, heightAt(node, time)]);
    const known = seen.filter(([, height]) => height !== null).map(([, height]) => height).sort((a, b) => a - b);
    const lines = [h("b", {}, moment(time, (view.to - view.from) / 40)), missed(time, time + 1) ? "quorum: not observed" : `quorum at ${valueAt(data.quorum, time) ?? "–"}`];
    if (seen.length <= MANY) lines.push(...seen.map(([name, height]) => `${name}: ${height ?? "not observed"}`));
    else lines.push(`${known.length} of ${seen.length} nodes: ${known[0] ?? "–"} to ${known[known.length - 1] ?? "–"}`);
    for (const fault of faults) if (time >= fault.planned_ms && time <= (fault.revert_verified_ms ?? over(fault))) lines.push(`${fault.id}: ${struckWords(fault)}`);
    tip.replaceChildren(...lines.map((line) => h("div", {}, line)));
    tip.style.display = "block";
    const right = x > width / 2;
    tip.style.left = right ? "8px" : "auto";
    tip.style.right = right ? "auto" : "8px";
  }

  // Intervals in as few rows as do.
  function stack(list, from, to) {
    const ends = [];
    return list.map((item) => {
      let row = ends.findIndex((end) => end <= from(item));
      if (row < 0) row = ends.length;
      ends[row] = to(item);
      return row;
    });
  }
  // What fits into so many pixels of small letters; nothing, if that says nothing.
  function fitting(text, room) {
    const letters = Math.floor((room - 8) / 5.8);
    return text.length <= letters ? text : letters >= 8 ? `${text.slice(0, letters - 1)}…` : "";
  }

  function draw() {
    if (!chart) return;
    if (view.all) [view.from, view.to] = everything();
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
        const words = `${finding.code}${finding.node ? ` on ${finding.node}` : ""} at ${moment(finding.since_ms)}`;
        lanes.push(s("path", { class: `mark ${shade(finding.class) === "warn" ? "warn" : ""}`, d: `M${x} ${at + 12}l-6 -11h12z`, tabindex: 0, role: "link", "aria-label": words, style: "cursor:pointer",
          onclick: () => go(index), onkeydown: (event) => { if (event.key === "Enter") go(index); } }, title(words)));
        // One alone has room for its name.
        if (report.findings.length > 1) return;
        const late = x > (left + right) / 2;
        lanes.push(s("text", { class: "inner", x: x + (late ? -10 : 10), y: at + 10, "text-anchor": late ? "end" : "start" }, fitting(words, (late ? x - left : right - x) - 10)));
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
      if (!inside(onset(fault), over(fault))) continue;
      const [a, b] = clip(onset(fault), over(fault));
      parts.push(s("rect", { class: "shade", x: a, width: Math.max(1, b - a), y: top, height: tall }));
    }
    for (const [gone, back] of data.unseen) {
      if (!inside(gone, back)) continue;
      const [a, b] = clip(gone, back);
      const words = `not observed for ${span(back - gone)}`;
      parts.push(s("rect", { class: "blind", x: a, width: Math.max(1, b - a), y: top, height: tall }, title(words)));
      parts.push(s("text", { class: "name", x: (a + b) / 2, y: top + 30, "text-anchor": "middle" }, fitting(words, b - a)));
    }
    for (const [name, time] of [["ready", data.ready ? 0 : null], ["settling", data.settling], ["removal", data.removal]]) {
      if (time === null || !inside(time, time)) continue;
      parts.push(s("line", { class: "cross", x1: scale(time), x2: scale(time), y1: top, y2: bottom, "stroke-dasharray": "2 3" }));
      const late = scale(time) > right - 50;
      // At the end the curves are at the top.
      if (name === "removal" && data.settling !== null && scale(time) - scale(data.settling) < 60) continue;
      parts.push(s("text", { x: scale(time) + (late ? -3 : 3), y: name === "removal" ? bottom - 5 : top + 10, "text-anchor": late ? "end" : "start" }, name));
    }
    curves.forEach((curve, at) => {
      const state = view.chosen.size ? (view.chosen.has(at) ? "chosen" : "dim") : "";
      for (const piece of curve) {
        if (!piece.length) continue;
        const path = piece.map(([time, value], i) => i ? `H${round(scale(time), 1)}V${round(up(value), 1)}` : `M${round(scale(time), 1)} ${round(up(value), 1)}`).join("");
        parts.push(s("path", { class: `curve ${state}`, d: piece.length === 1 ? `${path}h2` : path, stroke: colour(at) }));
      }
    });
    if (!view.lag && data.quorum.length) {
      const path = known(data.quorum[0], data.removal ?? data.end).map(([from, to]) => {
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
      if (path) parts.push(s("path", { class: "quorum", d: path }, title("height of the quorum")));
    }
    // Where the chain stood still for long, a reader wants to know how long.
    const still = data.longest;
    const usual = share(intervals(() => true), 0.5) ?? 0;
    if (!view.lag && still && still[1] > Math.max(900, 4 * usual) && inside(still[0], still[0] + still[1])) {
      const [a, b] = clip(still[0], still[0] + still[1]);
      // Below the curve nothing else is drawn to the right of it.
      const level = Math.min(bottom - 20, up(valueAt(data.quorum, still[0]) ?? low) + 12);
      const words = fitting(`${missed(still[0], still[0] + still[1]) ? "the same height after" : "no block for"} ${span(still[1])}`, b - a + 60);
      parts.push(s("path", { class: "still", d: `M${a} ${level - 4}v8M${a} ${level}H${b}M${b} ${level - 4}v8` }));
      if (words) parts.push(s("text", { class: "name", x: (a + b) / 2, y: level + 14, "text-anchor": "middle" }, words));
    }
    parts.push(s("line", { class: "axis", x1: left, x2: right, y1: bottom, y2: bottom }));
    // Where a finding is about a height, it is shown at it.
    for (const finding of report.findings.slice(0, 50)) {
      if (view.lag || finding.height === null || finding.height < low || finding.height > high || !inside(finding.since_ms, finding.since_ms)) continue;
      parts.push(s("circle", { class: `ring ${shade(finding.class) === "warn" ? "warn" : ""}`, cx: scale(finding.since_ms), cy: up(finding.height), r: 7 }, title(`${finding.code} ${place(finding)}`)));
    }

    // Faults: one lane each, few enough rows where there are many.
    const shown = faults.filter((fault) => inside(fault.planned_ms, lasts(fault)));
    const many = shown.length > 24;
    const rows = many ? stack(shown, (fault) => fault.planned_ms, (fault) => lasts(fault) + 1) : shown.map((_, at) => at);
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

    // Which versions ran, and who votes: shares of the network over time.
    for (const [name, changes] of [["versions", versions()], ["validators", data.validators.map(([time, set]) => [time, Object.entries(set)])]]) {
      if (changes.length < 2) continue;
      const at = row(16, 8);
      label(name, at + 12);
      shares(lanes, name, changes, at, clip, inside);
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
        const words = `${step.index + 1}. ${step.title}: ${state}, ${moment(step.began_ms)} to ${moment(step.ended_ms)}${step.seen ? `; ${step.seen}` : ""}`;
        lanes.push(s("rect", { class: `step ${step.state} ${step.index % 2 ? "odd" : ""}`, x: a, width: Math.max(1.5, b - a), y: at + placed[index] * 17, height: 15, tabindex: 0, role: "img", "aria-label": words }, title(words)));
        const inner = fitting(`${step.index + 1}. ${step.title}`, b - a) || (b - a > 14 ? String(step.index + 1) : "");
        if (inner) lanes.push(s("text", { class: "inner", x: a + 4, y: at + placed[index] * 17 + 11 }, inner));
      });
    }

    // Load: what was accepted in each second.
    if (data.load.length > 1) {
      const deltas = [];
      for (let i = 1; i < data.load.length; i++) {
        const [one, next] = [data.load[i - 1], data.load[i]];
        if (next.id === one.id && next.at > one.at) deltas.push([one.at, next.at, next.accepted - one.accepted, next.refused - one.refused]);
      }
      const most = Math.max(1e-9, ...deltas.map(([from, to, taken, refused]) => (taken + refused) / (to - from)));
      const at = row(30, 8);
      label("load", at + 18);
      for (const [from, to, taken, refused] of deltas) {
        if (!inside(from, to)) continue;
        const [a, b] = clip(from, to);
        const size = (number) => number / (to - from) / most * 28;
        const words = `${round(taken * 1000 / (to - from), 1)} accepted, ${round(refused * 1000 / (to - from), 1)} refused a second`;
        lanes.push(s("rect", { class: "accepted", x: a, width: Math.max(0.5, b - a - 0.5), y: at + 30 - size(taken), height: size(taken) }, title(words)));
        if (refused) lanes.push(s("rect", { class: "rejected", x: a, width: Math.max(0.5, b - a - 0.5), y: at + 30 - size(taken) - size(refused), height: size(refused) }, title(words)));
      }
    }

    // The axis.
    plot = { left, right, top: 8, bottom: y };
    const axis = ticks(view.from, view.to, (right - left) / 90, true);
    for (const time of axis.list) {
      parts.unshift(s("line", { class: "axis", x1: scale(time), x2: scale(time), y1: top, y2: y, opacity: 0.35 }));
      parts.push(s("text", { x: Math.min(scale(time), right - 16), y: y + 14, "text-anchor": "middle" }, moment(time, axis.step)));
    }
    y += 22;
    drawing.setAttribute("viewBox", `0 0 ${width} ${y}`);
    drawing.setAttribute("height", y);
    keeping(drawing, () => drawing.replaceChildren(...parts, ...lanes));
    bands();
  }

  function go(index) {
    const card = document.getElementById(`finding-${index}`);
    card?.scrollIntoView({ block: "center" });
    card?.focus({ preventScroll: true });
  }

  // The five states of a fault, and its recovery.
  function lane(fault, middle, clip, inside, right) {
    const times = [fault.planned_ms, fault.injected_ms, fault.verified_ms, fault.reverted_ms, fault.revert_verified_ms];
    const useless = fault.injected_ms !== null && fault.verified_ms === null && data.life !== "live";
    const back = recovered(fault);
    const state = fault.skipped ? "left-out" : fault.revert_verified_ms !== null ? "over" : fault.verified_ms !== null ? "on" : "begins";
    const words = [`${fault.id}: ${struckWords(fault)}`, ...["planned", "injected", "verified", "reverted", "revert verified"].map((name, i) => `${name} ${moment(times[i])}`),
      (fault.by_hand_ms ?? null) !== null && `ended by hand ${moment(fault.by_hand_ms)}`,
      ...Object.entries(fault.dropped ?? {}).map(([node, time]) => `dropped on ${node} ${moment(time)}: another pod or container took its place`),
      fault.recovery_ms !== null && `recovered after ${span(fault.recovery_ms)} ± ${span(data.poll)}`, fault.skipped && `left out: ${fault.skipped}`].filter(Boolean).join("\n");
    const group = s("g", { tabindex: 0, role: "img", "aria-label": words.replaceAll("\n", ", "), "data-lane": fault.id, "data-state": state }, title(words));
    const bar = (kind, from, to, height) => {
      if (from === null || to === null || !inside(from, to)) return;
      const [a, b] = clip(from, to);
      group.append(s("rect", { class: kind, x: a, width: Math.max(1.5, b - a), y: middle - height / 2, height }));
    };
    const end = over(fault);
    bar("planned", fault.planned_ms, fault.injected_ms ?? end, 12);
    if (fault.injected_ms !== null) bar("injected", fault.injected_ms, fault.verified_ms ?? end, 15);
    if (fault.verified_ms !== null) bar("verified", fault.verified_ms, end, 15);
    if (fault.reverted_ms !== null && fault.revert_verified_ms !== null) bar("reverting", fault.reverted_ms, fault.revert_verified_ms, 15);
    let free = clip(end, fault.revert_verified_ms ?? end)[1];
    if (back !== null && inside(fault.revert_verified_ms, back + data.poll)) {
      const [a, b] = clip(fault.revert_verified_ms, back);
      const [c, d] = clip(Math.max(fault.revert_verified_ms, back - data.poll), back + data.poll);
      group.append(s("path", { class: "recovering", d: `M${a} ${middle}H${b}M${c} ${middle - 3}V${middle + 3}M${d} ${middle - 3}V${middle + 3}M${b} ${middle - 6}V${middle + 6}` }));
      free = Math.max(free, b, d);
    }
    // What it is, in it; or after it, where there is more room.
    const [from, to] = clip(onset(fault), end);
    const told = struckWords(fault);
    if (inside(onset(fault), end)) {
      const within = fitting(told, to - from);
      const after = fitting(`${told}${back === null ? "" : `, recovered after ${span(fault.recovery_ms)}`}`, right - free - 6);
      if (within === told || within.length > after.length) group.append(s("text", { class: "inner on", x: from + 4, y: middle + 4 }, within));
      else if (after) group.append(s("text", { class: "inner", x: free + 6, y: middle + 4 }, after));
    }
    for (const time of Object.values(fault.dropped ?? {})) {
      if (!inside(time, time)) continue;
      const [a] = clip(time, time);
      group.append(s("path", { class: "useless", d: `M${a} ${middle - 8}v16` }));
    }
    if (useless) {
      const [a] = clip(fault.injected_ms, fault.injected_ms);
      group.append(s("path", { class: "useless", d: `M${a} ${middle - 5}l10 10m0 -10l-10 10` }));
    }
    return group;
  }

  // How many nodes ran which version, from each change to the next.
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
  // A band of shares: of each stretch, each part is as high as what it has of all.
  function shares(lanes, name, changes, y, clip, inside) {
    const keys = [...new Set(changes.flatMap(([, parts]) => parts.map(([key]) => key)))].sort();
    const node = (key) => data.nodes.findIndex((one) => one.name === key);
    const hue = (key) => name === "validators" && node(key) >= 0 ? node(key) : keys.indexOf(key);
    let told = "";
    changes.forEach(([from, parts], at) => {
      const to = changes[at + 1]?.[0] ?? data.removal ?? data.end;
      if (!inside(from, to) || to <= from) return;
      const [a, b] = clip(from, to);
      const all = parts.reduce((sum, [, amount]) => sum + amount, 0) || 1;
      const words = parts.map(([key, amount]) => name === "versions" ? `${key} on ${count(amount, "node")}` : `${key} ${amount}`).join(", ");
      const group = s("g", { tabindex: 0, role: "img", "aria-label": `${name} from ${moment(from)}: ${words}` }, title(`${moment(from)} to ${moment(to)}: ${words}`));
      let top = y;
      for (const [key, amount] of parts) {
        const high = 16 * amount / all;
        group.append(s("rect", { x: a, width: Math.max(1, b - a), y: top, height: high, fill: colour(hue(key), 62), opacity: 0.75 }));
        top += high;
      }
      const short = name === "versions" ? parts.map(([key]) => key).join(" + ") : `${count(parts.length, "validator")}, power ${all}`;
      const text = fitting(short, b - a);
      if (text && text !== told) group.append(s("text", { class: "inner", x: a + 4, y: y + 12 }, text));
      told = text || told;
      lanes.push(group);
    });
  }

  // ---- what each node did

  let picture = null;
  function answers() {
    picture = s("svg", { role: "group", "aria-label": "What each node did" });
    return h("details", { open: data.nodes.length <= 30, ontoggle: () => bands() }, h("summary", {}, "Answers and processes over time"), h("div", { class: "chart" }, picture),
      h("p", { class: "keys" }, "Green: it answers. Dark: nobody listens. Amber: no answer in time, or a broken one. Violet: trialnet lost its way to it. Pale: not observed. Triangle: started. Cross: ended. Half as high: it fell silent again and again. Text: what it calls itself from then on."));
  }
  function bands() {
    const wide = picture?.parentElement.clientWidth;
    if (!wide) return;
    const named = wide >= 640;
    const left = named ? 132 : 8, right = wide - 10, pitch = named ? 16 : 26;
    const x = (time) => left + (Math.min(Math.max(time, view.from), view.to) - view.from) / (view.to - view.from) * (right - left);
    const parts = [];
    data.nodes.forEach((node, at) => {
      const top = 6 + at * pitch + (named ? 0 : 12);
      parts.push(s("text", { class: "name", x: named ? left - 8 : left, y: named ? top + 9 : top - 2, "text-anchor": named ? "end" : "start" }, node.name.length > 20 && named ? `${node.name.slice(0, 19)}…` : node.name, title(node.name)));
      const band = (kind, from, to, words, height = 10) => {
        if (to < view.from || from > view.to) return;
        parts.push(s("rect", { class: kind, x: x(from), width: Math.max(1, x(to) - x(from)), y: top + 10 - height, height }, title(`${node.name}: ${words}`)));
      };
      band("unseen", data.start, data.end, "not observed");
      for (const piece of node.heights) band("seen", piece[0], piece[piece.length - 2], `answers, height ${piece[1]} to ${piece[piece.length - 1]}, ${moment(piece[0])} to ${moment(piece[piece.length - 2])}`);
      // Over what it answered: where it fell silent more often than can be drawn, the upper half shows that it came back.
      for (const [from, to, why, times] of node.silent) band(why === "refused" ? "refused" : why === "tunnel" || why === "opening" ? "tunnel" : "timeout", from, to,
        `${why === "garbage" ? "invalid responses" : `${times > 1 ? `fell silent ${times} times` : "no answer"} (${why})`}, ${moment(from)} to ${moment(to)}`, times > 1 ? 5 : 10);
      for (const [time, last, times] of node.events) {
        if (time < view.from || time > view.to) continue;
        const words = times > 1 ? `${last}, the last of ${count(times, "event")} close together` : last;
        parts.push(words.includes("started")
          ? s("path", { class: "start", d: `M${x(time)} ${top + 12}l-4 -7h8z` }, title(`${node.name}, ${moment(time)}: ${words}`))
          : s("path", { class: "exit", d: `M${x(time) - 3} ${top + 2}l6 6m0 -6l-6 6` }, title(`${node.name}, ${moment(time)}: ${words}`)));
      }
      node.versions.slice(1).forEach(([time, version]) => {
        if (time >= view.from && time <= view.to) parts.push(s("text", { x: x(time) + 4, y: top + 9 }, version, title(`${node.name} says ${version} from ${moment(time)} on`)));
      });
    });
    const height = 12 + data.nodes.length * pitch;
    const axis = ticks(view.from, view.to, (right - left) / 90, true);
    for (const time of axis.list) parts.push(s("text", { x: Math.min(x(time), right - 16), y: height + 12, "text-anchor": "middle" }, moment(time, axis.step)));
    picture.setAttribute("viewBox", `0 0 ${wide} ${height + 20}`);
    picture.setAttribute("height", height + 20);
    picture.replaceChildren(...parts);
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
        node.latency ? `${node.latency[0]} / ${node.latency[1]} / ${node.latency[2]}` : "–", String(node.restarts), String(node.answers),
      ].filter((cell) => cell !== null);
    });
    const heads = ["node", "role", "says it is", "height", powered ? "power" : null, "peers (from to)", "RPC ms (median / p99 / most)", "restarts", "answers"].filter((cell) => cell !== null);
    return table(heads, rows, [3, 5, 6, 7, 8].filter((at) => at < heads.length));
  }

  function table(heads, rows, numbers) {
    const kind = (at) => numbers.includes(at) ? "number" : null;
    return h("div", { class: "scroll", tabindex: 0 }, h("table", {},
      h("thead", {}, h("tr", {}, heads.map((name, at) => h("th", { scope: "col", class: kind(at) }, name)))),
      h("tbody", {}, rows.map((cells) => h("tr", {}, cells.map((cell, at) => h("td", { class: kind(at) ?? (String(cell).length > 40 ? "wide" : null) }, cell)))))));
  }

  const recovery = (fault) => fault.skipped ? `left out: ${fault.skipped}` : Object.keys(fault.dropped ?? {}).length ? `dropped on ${names(Object.keys(fault.dropped))}` : fault.recovery_ms === null ? "–" : `${span(fault.recovery_ms)} ± ${span(data.poll)}`;
  function faultTable() {
    const listed = report.faults.filter((fault) => fault.kind !== "upgrade");
    if (!listed.length) return null;
    const after = (from, to) => from === null || to === null ? "–" : span(to - from);
    const rows = listed.map((fault) => [fault.id, fault.kind, recovery(fault),
      `${after(fault.verified_ms, fault.reverted_ms)}${(fault.by_hand_ms ?? null) === null ? "" : ", ended by hand"}`, fault.blocks ?? "–", names(fault.targets) || "–",
      moment(fault.planned_ms), after(fault.planned_ms, fault.injected_ms), after(fault.injected_ms, fault.verified_ms), after(fault.reverted_ms, fault.revert_verified_ms)]);
    return section("faults", "Faults", table(["fault", "kind", "time to recovery", "was on for", "blocks committed", "on", "asked at", "→ injected", "→ verified", "revert → verified"], rows, [2, 3, 4, 6, 7, 8, 9]));
  }

  function upgradeTable() {
    const rows = (report.upgrades ?? []).flatMap((upgrade) => upgrade.nodes.map((one) => {
      const after = (from, to) => from === null || to === null || from === undefined || to === undefined ? "–" : span(to - from);
      const end = one.failed_ms !== null ? h("span", { class: "bad" }, `failed at ${moment(one.failed_ms)}`) : one.gated_ms !== null ? h("span", { class: "good" }, one.back ? "is back" : "passed its gate") : "–";
      return [upgrade.id, one.node, `${one.from} → ${one.to}${one.back ? " (back)" : ""}`, moment(one.begun_ms), after(one.begun_ms, one.replaced_ms), after(one.replaced_ms, one.verified_ms), [one.reports ?? "–", one.genesis].filter(Boolean).join("; "), after(one.verified_ms, one.gated_ms), end];
    }));
    if (!rows.length) return null;
    const mixed = (report.mixed ?? []).map((one) => h("p", {}, `${one.versions.join(" beside ")}: ${moment(one.from_ms)} to ${one.to_ms === null ? "the end" : moment(one.to_ms)}`));
    return section("upgrades", "Upgrades", table(["upgrade", "node", "versions", "began", "→ replaced", "→ answers", "says it is", "→ gate", ""], rows, [3, 4, 5, 7]), mixed);
  }

  const stepState = (step) => step.state !== "not-reached" ? spaced(step.state) : step.began_ms === null ? (data.life === "live" ? "to come" : "not reached") : data.life === "live" ? "under way" : "cut off";
  function stepTable() {
    const rows = report.steps.map((step) => [String(step.index + 1), step.title,
      h("span", { class: step.state === "ok" ? "good" : step.state === "failed" ? "bad" : step.state === "not-reached" ? "soft" : "warn" }, stepState(step)),
      moment(step.began_ms), step.began_ms === null || step.ended_ms === null ? "–" : span(step.ended_ms - step.began_ms), step.seen || "–"]);
    return rows.length ? section("steps", "Steps", table(["", "step", "", "began", "took", "seen"], rows, [0, 3, 4])) : null;
  }

  // ---- block intervals

  // After how long blocks came, each time with how many did: between two looks there may have been several.
  // `wanted` is told from when to when they were waited for.
  function intervals(wanted) {
    const list = [];
    for (let i = 0; i < data.blocks.length; i += 3) {
      const at = data.blocks[i], each = data.blocks[i + 1], blocks = data.blocks[i + 2];
      if (wanted(at - each * blocks, at)) list.push([each, blocks]);
    }
    return list.sort(([a], [b]) => a - b);
  }
  const number = (list) => list.reduce((sum, [, blocks]) => sum + blocks, 0);
  // That below which this share of the blocks is.
  function share(list, part) {
    const at = number(list) * part;
    let before = 0;
    return (list.find(([, blocks]) => (before += blocks) > at) ?? list[list.length - 1])?.[0] ?? null;
  }
  function histogram(series) {
    const all = series.flatMap(({ list }) => list.map(([time]) => time));
    const least = Math.max(1, all.reduce((a, b) => Math.min(a, b), Infinity)), most = all.reduce((a, b) => Math.max(a, b), least * 2);
    const bins = 24, ratio = Math.log(most / least) || 1;
    const bin = (value) => Math.min(bins - 1, Math.floor(Math.log(Math.max(value, least) / least) / ratio * bins));
    const wide = 330, tall = 34, parts = [];
    const none = (name, unseen) => `${name}: ${unseen ? "not observed" : "no block"}`;
    series.forEach(({ name, kind, list, unseen }, at) => {
      const base = (at + 1) * (tall + 16);
      const counts = new Array(bins).fill(0);
      list.forEach(([time, blocks]) => { counts[bin(time)] += blocks; });
      const top = Math.max(1, ...counts);
      counts.forEach((size, i) => {
        if (!size) return;
        const from = least * Math.exp(ratio * i / bins), to = least * Math.exp(ratio * (i + 1) / bins);
        parts.push(s("rect", { class: `bar ${kind}`, x: i * wide / bins, width: wide / bins - 1, y: base - size / top * tall, height: size / top * tall }, title(`${size} of ${number(list)}: ${span(from)} to ${span(to)}`)));
      });
      parts.push(s("line", { class: "axis", x1: 0, x2: wide, y1: base, y2: base }));
      const words = list.length ? `${name} ${number(list)} · median ${span(share(list, 0.5))} · p95 ${span(share(list, 0.95))} · most ${span(list[list.length - 1][0])}` : none(name, unseen);
      parts.push(s("text", { class: "small", x: 0, y: base - tall - 3 }, words));
    });
    const high = series.length * (tall + 16);
    parts.push(s("text", { x: 0, y: high + 13 }, span(least)), s("text", { x: wide, y: high + 13, "text-anchor": "end" }, span(most)));
    const words = series.map(({ name, list, unseen }) => list.length ? `${name}: ${count(number(list), "block")}, median ${span(share(list, 0.5))}` : none(name, unseen)).join("; ");
    return s("svg", { viewBox: `0 0 ${wide} ${high + 18}`, role: "img", "aria-label": words }, parts);
  }
  function blocks() {
    const end = data.removal ?? data.end;
    const all = intervals((_, to) => to >= 0 && to < end);
    if (!all.length) return null;
    const cards = [h("div", { class: "card chart" }, h("h3", {}, "The whole run"), histogram([{ name: "blocks", kind: "", list: all }]))];
    // Of blocks that were there when the network was seen again nobody knows whether they came under a fault.
    const again = new Set(data.unseen.map(([, back]) => back));
    const seen = (wanted) => intervals((from, to) => wanted(from, to) && to < end && !again.has(to));
    let left = 0;
    for (const fault of struck) {
      if (fault.verified_ms === null) continue;
      const on = [fault.verified_ms, over(fault)];
      const length = Math.max(10000, on[1] - on[0]);
      const calm = fault.revert_verified_ms ?? on[1];
      const first = Math.max(0, fault.planned_ms - length), last = Math.min(end, calm + length);
      const unseen = missed(...on);
      // The block that ends a halt comes after the fault, but was waited for under it.
      const series = [
        { name: "before", kind: "", list: seen((_, to) => to >= first && to < fault.planned_ms), unseen: missed(first, fault.planned_ms) },
        { name: "under it", kind: "under", list: seen((from, to) => from < on[1] && to > on[0]), unseen },
        { name: "after", kind: "after", list: seen((from) => from >= on[1] && from < last), unseen: missed(on[1], last) },
      ];
      if (series.every(({ list }) => !list.length)) continue;
      if (cards.length > HISTOGRAMS) { left++; continue; }
      cards.push(h("div", { class: "card chart" }, h("h3", {}, `${fault.id} `, h("span", { class: "soft" }, struckWords(fault))), histogram(series),
        unseen > 0 && h("p", { class: "keys" }, `Not observed for ${span(unseen)} while it was on.`)));
    }
    return section("blocks", "Time between blocks", h("p", { class: "soft" }, `As the quorum's height grew, seen every ${span(data.poll)}${data.thinned > 1 ? `; of ${data.thinned} looks that found new blocks one is counted` : ""}. Under a fault: every wait for a block that overlaps it. Before and after: as long as the fault was on, at least ten seconds, and with whatever other fault was on then.`), h("div", { class: "grid" }, cards),
      left ? h("p", { class: "soft" }, `Left out here: ${count(left, "later fault")}.`) : null);
  }

  function foot() {
    const timings = Object.entries(report.timings).map(([name, ms]) => `${name} ${span(ms)}`).join(" · ");
    const late = data.late.length ? `Trialnet itself was late ${count(data.late.length / 2, "time")}, at most by ${span(data.late.reduce((most, by, at) => at % 2 ? Math.max(most, by) : most, 0))}. ` : "";
    const off = report.off.length ? `Not judged: ${report.off.map(spaced).join(", ")}. ` : "";
    return h("footer", {}, h("p", {}, `${data.backend} · seed ${data.seed} · ${count(data.nodes.length, "node")} · ready ${clock(0)} · run ${data.run} · trialnet ${data.trialnet}`),
      h("p", {}, late, off, timings && `Timings: ${timings}. `, `Application states compared at ${count(report.coverage.app_states, "height")}.`));
  }

  // ---- the page, and what changes on it while the run goes on

  // Does something to what is in an element, and leaves the reader where he was.
  function keeping(element, change) {
    const stops = () => [...element.querySelectorAll("a,button,summary,[tabindex]")];
    const at = stops().indexOf(document.activeElement);
    const scrolled = [...element.querySelectorAll(".scroll,pre")].map((one) => [one.scrollLeft, one.scrollTop]);
    change();
    [...element.querySelectorAll(".scroll,pre")].forEach((one, index) => { if (scrolled[index]) [one.scrollLeft, one.scrollTop] = scrolled[index]; });
    if (at >= 0) stops()[at]?.focus({ preventScroll: true });
  }
  // Puts a part into its place, unless it is there already: a button must not go while it is pressed.
  function put(name, part) {
    const place = document.getElementById(`part-${name}`);
    const former = place.firstElementChild;
    if (former && part) {
      const before = former.querySelectorAll("details");
      part.querySelectorAll("details").forEach((one, at) => { if (before[at]) one.open = before[at].open; });
      if (former.isEqualNode(part)) return;
    }
    keeping(place, () => place.replaceChildren(...[part].filter(Boolean)));
  }
  function refresh() {
    put("head", head());
    put("present", present());
    put("findings", findings());
    put("faults", faultTable());
    put("upgrades", upgradeTable());
    put("blocks", blocks());
    put("steps", stepTable());
    put("nodes", nodeTable());
    put("foot", foot());
    draw();
  }

  // What turned old data into new ones, as the server tells it: another value, parts by their names or places, or another end of a list.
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
      const length = view.to - view.from, tail = !view.all && view.to >= whole[1];
      take(next);
      // Who looks at the end goes on looking at the end.
      if (tail) [view.from, view.to] = [whole[1] - length, whole[1]];
      refresh();
      if (data.life !== "live") events.close();
    };
    // The first that a connection says is everything, so after a break nothing is missing.
    events.addEventListener("whole", (event) => { lost = false; renew(JSON.parse(event.data)); });
    events.addEventListener("change", (event) => renew(apply(data, JSON.parse(event.data))));
    events.addEventListener("error", () => {
      lost = true;
      put("present", present());
      // A browser connects again by itself, unless something else answered.
      if (events.readyState === EventSource.CLOSED) setTimeout(follow, 3000);
    });
  }

  take(JSON.parse(document.getElementById("data").textContent));
  const part = (name) => h("div", { id: `part-${name}` });
  document.getElementById("head").append(part("head"), part("present"));
  document.getElementById("main").append(figure(), part("findings"), part("faults"), part("upgrades"), part("blocks"), part("steps"),
    section("nodes", "Nodes", answers(), h("p"), part("nodes")), part("foot"));
  width = chart.clientWidth || width;
  refresh();
  if (data.life === "live") follow();
})();
