"use strict";
// Renders the updates from /live. Updates contain user-supplied text, which is never interpreted as HTML.

const byId = (id) => document.getElementById(id);
const address = (node) => node.split("#")[0];
const hostPort = (node) => address(node).replace(/^.*@/, "");
const MAX_ROWS = 100;
const SVG = "http://www.w3.org/2000/svg";

function createElement(name, text, attributes = {}) {
  const isSvg = ["circle", "line", "g", "title", "text"].includes(name);
  const element = isSvg ? document.createElementNS(SVG, name) : document.createElement(name);
  if (text !== undefined && text !== null) element.textContent = text;
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  return element;
}

// Fills a table body, and hides the enclosing section if there are no rows.
function fillTable(id, rows) {
  byId(id).replaceChildren(...rows.map((cells) => {
    const row = createElement("tr");
    for (const cell of cells) {
      const { text, kind } = typeof cell === "object" && cell !== null ? cell : { text: cell };
      row.append(createElement("td", text, kind ? { class: kind } : {}));
    }
    return row;
  }));
  byId(id).closest("section").hidden = rows.length === 0;
}

const numberCell = (value, isBad) => ({ text: value.toLocaleString("en"), kind: isBad ? "n bad" : "n" });
const pluralize = (value, noun) => `${value} ${noun}${value === 1 ? "" : "s"}`;
const formatTime = (entry) => new Date(entry.time_ms).toLocaleTimeString();

function statusSymbol(member) {
  if (member.status === "Down") return "✕";
  // An exiting member disconnects before its removal, so being unreachable is expected.
  if (!member.is_reachable && member.status !== "Exiting") return "!";
  return member.status === "Up" ? "✓" : "…";
}

const isBad = (member) => statusSymbol(member) !== "✓";

// Returns a link for each connected pair of members, merged from the reports of both ends.
function mergeLinks(overview) {
  const members = overview.node.members.map((member) => address(member.node));
  const reports = new Map(overview.seen.map((report) => [report.by, report]));
  const links = new Map();
  for (const [reporter, report] of reports) {
    for (const link of report.links) {
      if (!members.includes(reporter) || !members.includes(link.peer)) continue;
      const ends = [reporter, link.peer].sort();
      const merged = links.get(ends.join(" ")) ?? { ends, up: true, sent: 0, queued: 0 };
      merged.up = merged.up && link.state === "up";
      merged.state = merged.state && merged.state !== "up" ? merged.state : link.state;
      merged.sent += link.sent;
      merged.queued += link.queued;
      merged.roundTripMs = Math.max(merged.roundTripMs ?? 0, link.round_trip_ms ?? 0) || undefined;
      merged.failure = merged.up ? undefined : link.last_failure ?? merged.failure;
      links.set(ends.join(" "), merged);
    }
  }
  return [...links.values()];
}

// The time and the sent counters of the previous update, from which message rates are computed.
let previousSample = { at: 0, sent: new Map() };

function rate(link, time) {
  const sent = previousSample.sent.get(link.ends.join(" "));
  if (sent === undefined || time <= previousSample.at) return undefined;
  return Math.max(0, Math.round(((link.sent - sent) * 1000) / (time - previousSample.at)));
}

function drawMap(overview, links) {
  const members = overview.node.members;
  const isSmall = members.length <= 24;
  const positions = new Map();
  members.forEach((member, index) => {
    const angle = (2 * Math.PI * index) / members.length - Math.PI / 2;
    const x = Math.cos(angle) * (isSmall ? 210 : 280);
    const y = Math.sin(angle) * (isSmall ? 170 : 215);
    positions.set(address(member.node), [x, y]);
  });
  const shapes = [];
  for (const link of links) {
    // In a large cluster, healthy links would obscure the broken links.
    if (!isSmall && link.up) continue;
    const [[x1, y1], [x2, y2]] = link.ends.map((end) => positions.get(end));
    const line = createElement("line", null, { x1, y1, x2, y2, class: link.up ? "on" : "off" });
    line.append(createElement("title", `${link.ends.map(hostPort).join(" – ")}: ${link.state}`));
    shapes.push(line);
  }
  for (const member of members) {
    const [x, y] = positions.get(address(member.node));
    const bad = isBad(member);
    const leaderMark = member.node === overview.node.leader ? " ★" : "";
    const node = createElement("g", null, { transform: `translate(${x} ${y})`, class: bad ? "off" : "on" });
    node.append(createElement("circle", null, { r: isSmall ? 14 : 6 }));
    if (isSmall) node.append(createElement("text", statusSymbol(member)));
    if (isSmall || bad) node.append(createElement("text", hostPort(member.node) + leaderMark, { y: isSmall ? 26 : 14 }));
    node.append(createElement("title", `${address(member.node)}: ${member.status}`));
    shapes.push(node);
  }
  byId("map").replaceChildren(...shapes);
}

function setHealth(state, headline) {
  byId("health").className = state;
  byId("headline").textContent = headline;
}

// Returns the state for the headline's colour, and the headline.
function health({ node, problems }) {
  const total = node.members.length;
  if (total === 0) {
    return problems.length ? ["bad", "Not in a cluster"] : ["good", "Healthy: this node is not in a cluster"];
  }
  const countWithSymbol = (symbol) => node.members.filter((member) => statusSymbol(member) === symbol).length;
  const membersAre = (count) => `${count} of ${pluralize(total, "member")} ${count === 1 ? "is" : "are"}`;
  if (countWithSymbol("!")) return ["bad", `Degraded: ${membersAre(countWithSymbol("!"))} unreachable`];
  if (countWithSymbol("✕")) return ["bad", `Degraded: ${membersAre(countWithSymbol("✕"))} down`];
  if (problems.length) return ["bad", `Degraded: ${pluralize(problems.length, "problem")}`];
  return ["good", `Healthy: ${membersAre(countWithSymbol("✓"))} up`];
}

// The pending downing decision, with its deadline on this browser's clock.
let downing;

function showCountdown() {
  const seconds = downing && Math.max(0, Math.ceil((downing.deadline - performance.now()) / 1000));
  byId("downing").textContent = downing
    ? `Downing decides in ${seconds} s, and would down ${downing.nodes.map(hostPort).join(", ")}.`
    : "";
}

function showHealth(overview) {
  const [state, headline] = health(overview);
  const own = address(overview.node.node);
  setHealth(state, headline);
  document.title = `${headline} – ${hostPort(own)}`;
  downing = overview.node.downing
    && { ...overview.node.downing, deadline: performance.now() + overview.node.downing.due_in_ms };
  showCountdown();

  const closed = overview.seen.filter((member) => member.is_closed).map((member) => hostPort(member.by));
  const omitted = closed.length
    ? ` Not included, because they accept no queries from this node: ${closed.join(", ")}.`
    : "";
  byId("viewpoint").textContent = `As seen by ${own}.${omitted}`;
  byId("problems").replaceChildren(...overview.problems.map((problem) => {
    const item = createElement("li");
    item.append(createElement("code", problem.code), ` ${problem.text}`);
    return item;
  }));
}

function showMembers({ node }) {
  const members = [...node.members].sort((left, right) => isBad(right) - isBad(left));
  fillTable("members", members.map((member) => [
    {
      text: `${statusSymbol(member)} ${statusSymbol(member) === "!" ? "Unreachable" : member.status}`,
      kind: "!✕".includes(statusSymbol(member)) ? "bad" : "",
    },
    hostPort(member.node) + (member.node === node.leader ? " ★" : ""),
    member.roles.join(", "),
    member.app_version,
    member.data_centre,
    member.unreachable_by.map(hostPort).join(", "),
  ]));
}

// Shows a row for each kind and node, plus a row for the shards that no responding node owns.
function showShards({ seen }) {
  const kinds = new Map();
  for (const member of seen) {
    for (const report of member.entities) {
      if (!kinds.has(report.kind)) kinds.set(report.kind, []);
      kinds.get(report.kind).push({ ...report, node: hostPort(member.by) });
    }
  }
  const isComplete = !seen.some((member) => member.is_closed);
  fillTable("entities", [...kinds].sort(([left], [right]) => left.localeCompare(right)).flatMap(([kind, reports]) => {
    const total = Math.max(...reports.map((report) => report.all_shards));
    const missing = total - reports.reduce((sum, report) => sum + report.shards, 0);
    const share = (shards) => `${shards} of ${total}`;
    const hosts = reports.map((report) => [
      kind, report.node, { text: share(report.shards), kind: "n" },
      numberCell(report.here), numberCell(report.moving), numberCell(report.waiting),
    ]);
    if (missing <= 0) return hosts;
    const style = isComplete ? "bad" : "";
    const owner = { text: isComplete ? "unavailable" : "other nodes", kind: style };
    return [[kind, owner, { text: share(missing), kind: `n ${style}` }, "", "", ""], ...hosts];
  }));
}

function showBusiestKeys({ seen }) {
  const keys = seen.flatMap((member) => member.entities.flatMap(({ kind, busiest_keys = [] }) =>
    busiest_keys.map((busy) => ({ ...busy, kind, node: hostPort(member.by) }))));
  keys.sort((left, right) => right.queued - left.queued || right.refused - left.refused);
  fillTable("busiest-keys", keys.slice(0, 10).map((busy) => [
    busy.kind, busy.key, busy.node, numberCell(busy.queued), numberCell(busy.refused, busy.refused > 0),
  ]));
}

// Shows a row for each kind that has used reminders or posts.
function showStoredMessages({ seen }) {
  const reports = seen.flatMap((member) => member.entities).filter((report) => Object.values(report.stored ?? {}).some(Boolean));
  const kinds = [...new Set(reports.map((report) => report.kind))].sort((left, right) => left.localeCompare(right));
  fillTable("stored-messages", kinds.map((kind) => {
    const counts = reports.filter((report) => report.kind === kind).map((report) => report.stored);
    const sum = (field) => counts.reduce((total, stored) => total + stored[field], 0);
    // Each node counts the parked messages of the whole store.
    const parked = Math.max(...counts.map((stored) => stored.parked));
    const lateness = sum("delivered") ? `${Math.round(sum("lateness_ms") / sum("delivered")).toLocaleString("en")} ms` : "–";
    return [
      kind, numberCell(sum("delivered")), { text: lateness, kind: "n" },
      numberCell(sum("retried")), numberCell(sum("exhausted")), numberCell(parked, parked > 0),
    ];
  }));
}

// Links to the states of each persistent kind. Unchanged links stay, so that they keep the focus.
function showStateLinks({ seen, shows_states }) {
  const reports = seen.flatMap((member) => member.entities).filter((report) => shows_states && report.stored);
  const kinds = [...new Set(reports.map((report) => report.kind))].sort();
  const links = byId("state-kinds");
  links.closest("section").hidden = kinds.length === 0;
  if (links.textContent === kinds.join("")) return;
  links.replaceChildren(...kinds.map((kind) => createElement("a", kind, { href: `states?${new URLSearchParams({ kind })}` })));
}

function showStores({ seen }) {
  const stores = seen.flatMap((member) => member.stores.map((store) => ({ ...store, node: hostPort(member.by) })));
  fillTable("stores", stores.map((store) => [
    store.node, store.name, numberCell(store.all_journals),
    store.error ? { text: `✕ ${store.error}`, kind: "bad" } : "✓ writable",
  ]));
  const consumers = stores.flatMap((store) => store.journals.flatMap((journal) => {
    const listed = journal.consumers.length ? journal.consumers : [{ name: "none on this node" }];
    return listed.map((consumer) => ({ ...consumer, journal, node: store.node }));
  }));
  consumers.sort((left, right) => (right.lag ?? -1) - (left.lag ?? -1));
  fillTable("journals", consumers.slice(0, MAX_ROWS).map(({ journal, node, name, lag, is_stalled }) => [
    journal.name, node, numberCell(journal.last), lag === undefined ? "" : numberCell(lag, is_stalled),
    is_stalled ? { text: `${hostPort(name)} (stalled)`, kind: "bad" } : hostPort(name),
  ]));
}

function showLinks(overview) {
  const time = performance.now();
  const links = mergeLinks(overview);
  drawMap(overview, links);
  const priority = (link) => (link.up ? 0 : 1e15) + (rate(link, time) ?? 0);
  const sorted = [...links].sort((left, right) => priority(right) - priority(left));
  fillTable("links", sorted.slice(0, MAX_ROWS).map((link) => [
    link.ends.map(hostPort).join(" – "),
    { text: link.state, kind: link.up ? "" : "bad" },
    { text: link.roundTripMs === undefined ? "–" : `${link.roundTripMs.toFixed(1)} ms`, kind: "n" },
    { text: rate(link, time) ?? "–", kind: "n" },
    numberCell(link.queued),
    link.failure,
  ]));
  previousSample = { at: time, sent: new Map(links.map((link) => [link.ends.join(" "), link.sent])) };
}

function showTotals(id, counts) {
  const totals = Object.entries(counts).map(([reason, total]) => `${total.toLocaleString("en")} ${reason.replaceAll("_", " ")}`);
  byId(id).textContent = `Since the node started: ${totals.join(", ")}.`;
  byId(id).closest("section").hidden = totals.length === 0;
}

function show(overview) {
  showHealth(overview);
  showMembers(overview);
  showShards(overview);
  showBusiestKeys(overview);
  showStoredMessages(overview);
  showStateLinks(overview);
  showStores(overview);
  showLinks(overview);
  fillTable("groups", overview.groups.map((group) => [
    group.name,
    numberCell(group.size),
    group.members.slice(0, 10).map(hostPort).join(", ") + (group.size > 10 ? " …" : ""),
  ]));
  showTotals("reasons", overview.counts.dead_letters);
  byId("reasons").hidden = Object.keys(overview.counts.dead_letters).length === 0;
  fillTable("letters", overview.dead_letters.map((group) => [
    numberCell(group.count ?? 1), group.kind.replaceAll("_", " "), formatTime(group), group.text,
  ]));
  showTotals("unanswered", overview.counts.unanswered_asks);
  byId("events").replaceChildren(...overview.events.map((entry) => createElement("li", `${formatTime(entry)}  ${entry.text}`)));
  byId("explanation").textContent = overview.explanation;
  document.querySelector("main").hidden = false;
}

function showOutage(title, headline) {
  document.title = title;
  setHealth("bad", headline);
  downing = undefined;
  showCountdown();
  byId("viewpoint").textContent = document.querySelector("main").hidden
    ? ""
    : "The tables show the last update received.";
  byId("problems").replaceChildren();
}

const showNoResponse = () => showOutage("no answer", "The node does not answer");

// A restarted node has another token, and refuses this page's link.
async function checkLink() {
  const response = await fetch("./").catch(() => undefined);
  if (response?.status !== 403) return;
  clearTimeout(updateTimer);
  showOutage("link expired", "This link has expired. Run `tellwire dashboard` for the new link");
}

setInterval(showCountdown, 250);

// Detects a node that hangs or is partitioned, in which case the connection stays open. The timeout
// grows with the cluster, because each member that fails to answer the node's query delays the
// update.
let updateTimer;
let hasStreamError = false;
function resetUpdateTimeout(timeoutMs) {
  clearTimeout(updateTimer);
  updateTimer = setTimeout(showNoResponse, timeoutMs);
}

const live = new EventSource("live");
live.onmessage = (message) => {
  const overview = JSON.parse(message.data);
  hasStreamError = false;
  resetUpdateTimeout(20000 + 500 * Math.max(0, overview.node.members.length - 16));
  show(overview);
};
// The first error may only mean that another dashboard evicted this stream. The browser then
// reconnects, so only a repeated or permanent error is reported.
live.onerror = () => {
  if (hasStreamError || live.readyState === EventSource.CLOSED) showNoResponse();
  if (live.readyState === EventSource.CLOSED) checkLink();
  hasStreamError = true;
};
resetUpdateTimeout(20000);
