// ---- the view in the page's address, so that a copied address, a reload and the back button show the same view

// Browsers limit how often a page may replace its address.
const SAVE_DELAY = 100;
let saveTimer, defaultAddress;
const readAddress = () => new URLSearchParams(location.hash.slice(1));

function describeView() {
  const interval = (times) => times?.map(Math.round).join("_");
  const { search, node, level, message } = logFilter;
  const fields = [
    ["view", view.all ? "all" : interval([view.from, view.to])], ["select", interval(view.selection)],
    ["search", search], ["node", node], ["level", level], ["message", message], ["line", logList.marked && markOf(logList.marked)],
    ...eachNetwork(() => [...view.chosen].map((at) => ["highlight", qualified(data.nodes[at].name)])).flat(),
    ...[...laneChoices].map(([name, shown]) => [shown ? "show" : "hide", name]),
  ];
  return `#${new URLSearchParams(fields.filter(([, value]) => value))}`;
}

function saveView() {
  // The marked line is unknown until the logs are decoded.
  if (!logLines) return;
  defaultAddress ??= describeView();
  clearTimeout(saveTimer);
  saveTimer = setTimeout(() => {
    const address = describeView();
    if (address !== (location.hash || defaultAddress)) history.replaceState(null, "", address);
  }, SAVE_DELAY);
}

// Shows the view that the address describes, and returns whether it describes one. Ignores values that do not fit.
function restoreView() {
  const fields = readAddress();
  if (!fields.has("view")) return false;
  const interval = (name) => {
    const times = fields.get(name)?.split("_").map(Number);
    return times?.length === 2 && times.every(Number.isFinite) && times[0] < times[1] ? times : null;
  };
  const visible = interval("view");
  [view.all, view.selection] = [!visible, interval("select")];
  if (visible) [view.from, view.to] = visible;
  const level = ["1", "2", "3"].indexOf(fields.get("level")) + 1;
  setLogFilter({ search: fields.get("search") ?? "", node: fields.get("node") ?? "", level, message: fields.get("message") });
  eachNetwork(() => {
    view.chosen.clear();
    data.nodes.forEach((node, at) => { if (fields.getAll("highlight").includes(qualified(node.name))) view.chosen.add(at); });
  });
  laneChoices.clear();
  for (const [key, name] of fields) if (key === "show" || key === "hide") laneChoices.set(name, key === "show");
  updatePart("legend", nodeButtons());
  updatePart("lanes", laneButtons());
  draw();
  updateLogs(findMarked(fields.get("line")));
  return true;
}

function followAddress() {
  window.addEventListener("hashchange", restoreView);
  // A link within the page must not replace the view in the address.
  document.addEventListener("click", (event) => {
    const target = event.target.closest("a[href^='#']")?.getAttribute("href");
    if (!target) return;
    event.preventDefault();
    goTo(target.slice(1));
  });
}
