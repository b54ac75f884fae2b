"use strict";
// Renders the updates from /live. They contain users' text, which is never interpreted as HTML.

const at = (id) => document.getElementById(id);
const address = (node) => node.split("#")[0];
const place = (node) => address(node).replace(/^.*@/, "");
const MAX_ROWS = 100;
const SVG = "http://www.w3.org/2000/svg";

function make(name, text, attributes = {}) {
  const svg = ["circle", "line", "g", "title", "text"].includes(name);
  const made = svg ? document.createElementNS(SVG, name) : document.createElement(name);
  if (text !== undefined && text !== null) made.textContent = text;
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  return made;
}

// Fills a table. A table without rows is hidden, together with its section if it has no other content.
function rows(id, all) {
  at(id).replaceChildren(...all.map((cells) => {
    const row = make("tr");
    for (const cell of cells) {
      const { text, kind } = typeof cell === "object" && cell !== null ? cell : { text: cell };
      row.append(make("td", text, kind ? { class: kind } : {}));
    }
    return row;
  }));
  at(id).closest("section").hidden = all.length === 0;
}

const number = (value, isBad) => ({ text: value.toLocaleString("en"), kind: isBad ? "n bad" : "n" });
const count = (value, noun) => `${value} ${noun}${value === 1 ? "" : "s"}`;
const clock = (entry) => new Date(entry.time_ms).toLocaleTimeString();

function mark(member) {
  if (member.status === "Down") return "✕";
  // An exiting member disconnects before it is removed.
  if (!member.is_reachable && member.status !== "Exiting") return "!";
  return member.status === "Up" ? "✓" : "…";
}

const isBad = (member) => mark(member) !== "✓";

// What the two ends of each pair of members say, as one link.
function linksOf(now) {
  const members = now.node.members.map((member) => address(member.node));
  const seen = new Map(now.seen.map((one) => [one.by, one]));
  const links = new Map();
  for (const [by, one] of seen) {
    for (const link of one.links) {
      if (!members.includes(by) || !members.includes(link.peer)) continue;
      const ends = [by, link.peer].sort();
      const known = links.get(ends.join(" ")) ?? { ends, up: true, sent: 0, queued: 0 };
      known.up = known.up && link.state === "up";
      known.state = known.state && known.state !== "up" ? known.state : link.state;
      known.sent += link.sent;
      known.queued += link.queued;
      known.trip = Math.max(known.trip ?? 0, link.round_trip_ms ?? 0) || undefined;
      known.failure = known.up ? undefined : link.last_failure ?? known.failure;
      links.set(ends.join(" "), known);
    }
  }
  return [...links.values()];
}

let before = { at: 0, sent: new Map() };

function rate(link, time) {
  const sent = before.sent.get(link.ends.join(" "));
  if (sent === undefined || time <= before.at) return undefined;
  return Math.max(0, Math.round(((link.sent - sent) * 1000) / (time - before.at)));
}

function draw(now, links) {
  const members = now.node.members;
  const few = members.length <= 24;
  const spot = new Map();
  members.forEach((member, index) => {
    const turn = (2 * Math.PI * index) / members.length - Math.PI / 2;
    spot.set(address(member.node), [Math.cos(turn) * (few ? 210 : 280), Math.sin(turn) * (few ? 170 : 215)]);
  });
  const parts = [];
  for (const link of links) {
    // Of many, those that are as they should be would hide the others.
    if (!few && link.up) continue;
    const [[x1, y1], [x2, y2]] = link.ends.map((end) => spot.get(end));
    const line = make("line", null, { x1, y1, x2, y2, class: link.up ? "on" : "off" });
    line.append(make("title", `${link.ends.map(place).join(" – ")}: ${link.state}`));
    parts.push(line);
  }
  for (const member of members) {
    const [x, y] = spot.get(address(member.node));
    const bad = isBad(member);
    const leads = member.node === now.node.leader ? " ★" : "";
    const node = make("g", null, { transform: `translate(${x} ${y})`, class: bad ? "off" : "on" });
    node.append(make("circle", null, { r: few ? 14 : 6 }));
    if (few) node.append(make("text", mark(member)));
    if (few || bad) node.append(make("text", place(member.node) + leads, { y: few ? 26 : 14 }));
    node.append(make("title", `${address(member.node)}: ${member.status}`));
    parts.push(node);
  }
  at("map").replaceChildren(...parts);
}

function setHealth(state, headline) {
  at("health").className = state;
  at("headline").textContent = headline;
}

// Returns the state for the headline's colour, and the headline.
function health({ node, problems }) {
  const all = node.members.length;
  if (all === 0) {
    return problems.length ? ["bad", "Not in a cluster"] : ["good", "Healthy: this node is not in a cluster"];
  }
  const having = (symbol) => node.members.filter((member) => mark(member) === symbol).length;
  const are = (some) => `${some} of ${count(all, "member")} ${some === 1 ? "is" : "are"}`;
  if (having("!")) return ["bad", `Degraded: ${are(having("!"))} unreachable`];
  if (having("✕")) return ["bad", `Degraded: ${are(having("✕"))} down`];
  if (problems.length) return ["bad", `Degraded: ${count(problems.length, "problem")}`];
  return ["good", `Healthy: ${are(having("✓"))} up`];
}

// The pending downing decision, with its deadline on this browser's clock.
let downing;

function showCountdown() {
  const seconds = downing && Math.max(0, Math.ceil((downing.deadline - performance.now()) / 1000));
  at("downing").textContent = downing
    ? `Downing decides in ${seconds} s, and would down ${downing.nodes.map(place).join(", ")}.`
    : "";
}

function showHealth(now) {
  const [state, headline] = health(now);
  const own = address(now.node.node);
  setHealth(state, headline);
  document.title = `${headline} – ${place(own)}`;
  downing = now.node.downing && { ...now.node.downing, deadline: performance.now() + now.node.downing.due_in_ms };
  showCountdown();

  const closed = now.seen.filter((member) => member.is_closed).map((member) => place(member.by));
  const unknown = closed.length ? ` Not included, because they accept no queries from it: ${closed.join(", ")}.` : "";
  at("viewpoint").textContent = `As seen by ${own}.${unknown}`;
  at("problems").replaceChildren(...now.problems.map((problem) => {
    const item = make("li");
    item.append(make("code", problem.code), ` ${problem.text}`);
    return item;
  }));
}

function showMembers({ node }) {
  const members = [...node.members].sort((one, other) => isBad(other) - isBad(one));
  rows("members", members.map((member) => [
    {
      text: `${mark(member)} ${mark(member) === "!" ? "Unreachable" : member.status}`,
      kind: "!✕".includes(mark(member)) ? "bad" : "",
    },
    place(member.node) + (member.node === node.leader ? " ★" : ""),
    member.roles.join(", "),
    member.app_version,
    member.data_centre,
    member.unreachable_by.map(place).join(", "),
  ]));
}

// One row for each kind and node, and one for the shards that no answering node has.
function showShards({ seen }) {
  const kinds = new Map();
  for (const member of seen) {
    for (const report of member.entities) {
      if (!kinds.has(report.kind)) kinds.set(report.kind, []);
      kinds.get(report.kind).push({ ...report, node: place(member.by) });
    }
  }
  const isComplete = !seen.some((member) => member.is_closed);
  rows("entities", [...kinds].sort(([one], [other]) => one.localeCompare(other)).flatMap(([kind, reports]) => {
    const all = Math.max(...reports.map((report) => report.all_shards));
    const missing = all - reports.reduce((sum, report) => sum + report.shards, 0);
    const share = (shards) => `${shards} of ${all}`;
    const hosts = reports.map((report) => [
      kind, report.node, { text: share(report.shards), kind: "n" },
      number(report.here), number(report.moving), number(report.waiting),
    ]);
    if (missing <= 0) return hosts;
    const style = isComplete ? "bad" : "";
    const owner = { text: isComplete ? "unavailable" : "other nodes", kind: style };
    return [[kind, owner, { text: share(missing), kind: `n ${style}` }, "", "", ""], ...hosts];
  }));
}

function showStores({ seen }) {
  const stores = seen.flatMap((member) => member.stores.map((store) => ({ ...store, node: place(member.by) })));
  rows("stores", stores.map((store) => [
    store.node, store.name, number(store.all_journals),
    store.error ? { text: `✕ ${store.error}`, kind: "bad" } : "✓ writable",
  ]));
  const consumers = stores.flatMap((store) => store.journals.flatMap((journal) => {
    const own = journal.consumers.length ? journal.consumers : [{ name: "none on this node" }];
    return own.map((consumer) => ({ ...consumer, journal, node: store.node }));
  }));
  consumers.sort((one, other) => (other.lag ?? -1) - (one.lag ?? -1));
  rows("journals", consumers.slice(0, MAX_ROWS).map(({ journal, node, name, lag, is_stalled }) => [
    journal.name, node, number(journal.last), lag === undefined ? "" : number(lag, is_stalled),
    is_stalled ? { text: `${place(name)} (stalled)`, kind: "bad" } : place(name),
  ]));
}

function showLinks(now) {
  const time = performance.now();
  const links = linksOf(now);
  draw(now, links);
  const order = (link) => (link.up ? 0 : 1e15) + (rate(link, time) ?? 0);
  rows("links", [...links].sort((one, other) => order(other) - order(one)).slice(0, MAX_ROWS).map((link) => [
    link.ends.map(place).join(" – "),
    { text: link.state, kind: link.up ? "" : "bad" },
    { text: link.trip === undefined ? "–" : `${link.trip.toFixed(1)} ms`, kind: "n" },
    { text: rate(link, time) ?? "–", kind: "n" },
    number(link.queued),
    link.failure,
  ]));
  before = { at: time, sent: new Map(links.map((link) => [link.ends.join(" "), link.sent])) };
}

function showTotals(id, counts) {
  const totals = Object.entries(counts).map(([reason, total]) => `${total.toLocaleString("en")} ${reason.replaceAll("_", " ")}`);
  at(id).textContent = `Since the start: ${totals.join(", ")}.`;
  at(id).closest("section").hidden = totals.length === 0;
}

function show(now) {
  showHealth(now);
  showMembers(now);
  showShards(now);
  showStores(now);
  showLinks(now);
  rows("groups", now.groups.map((group) => [
    group.name,
    number(group.size),
    group.members.slice(0, 10).map(place).join(", ") + (group.size > 10 ? " …" : ""),
  ]));
  showTotals("reasons", now.counts.dead_letters);
  at("reasons").hidden = Object.keys(now.counts.dead_letters).length === 0;
  rows("letters", now.dead_letters.map((group) => [
    number(group.count ?? 1), group.kind.replaceAll("_", " "), clock(group), group.text,
  ]));
  showTotals("unanswered", now.counts.unanswered_asks);
  at("events").replaceChildren(...now.events.map((entry) => make("li", `${clock(entry)}  ${entry.text}`)));
  at("explanation").textContent = now.explanation;
  document.querySelector("main").hidden = false;
}

function showSilence() {
  document.title = "no answer";
  setHealth("bad", "The node does not answer");
  downing = undefined;
  showCountdown();
  at("viewpoint").textContent = document.querySelector("main").hidden ? "" : "The tables show its last answer.";
  at("problems").replaceChildren();
}

setInterval(showCountdown, 250);

// The connection to a node that hangs, or is cut off, does not end. A round takes longer with each
// member that the node asks in vain.
let silence;
let isBroken = false;
function expectNews(within) {
  clearTimeout(silence);
  silence = setTimeout(showSilence, within);
}

const live = new EventSource("live");
live.onmessage = (message) => {
  const now = JSON.parse(message.data);
  isBroken = false;
  expectNews(20000 + 500 * Math.max(0, now.node.members.length - 16));
  show(now);
};
// At first the page may only have given way to another one: the browser connects anew.
live.onerror = () => {
  if (isBroken || live.readyState === EventSource.CLOSED) showSilence();
  isBroken = true;
};
expectNews(20000);
