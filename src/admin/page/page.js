"use strict";
// Shows what /live sends. All of it is text of users, so nothing is ever read as HTML.

const at = (id) => document.getElementById(id);
const address = (node) => node.split("#")[0];
const place = (node) => address(node).replace(/^.*@/, "");
const SVG = "http://www.w3.org/2000/svg";

function make(name, text, attributes = {}) {
  const svg = ["circle", "line", "g", "title", "text"].includes(name);
  const made = svg ? document.createElementNS(SVG, name) : document.createElement(name);
  if (text !== undefined && text !== null) made.textContent = text;
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  return made;
}

function rows(id, all, none) {
  const made = all.map((cells) => {
    const row = make("tr");
    for (const cell of cells) {
      const { text, kind } = typeof cell === "object" && cell !== null ? cell : { text: cell };
      row.append(make("td", text, kind ? { class: kind } : {}));
    }
    return row;
  });
  if (made.length === 0) {
    const row = make("tr");
    row.append(make("td", none, { colspan: 6 }));
    made.push(row);
  }
  at(id).replaceChildren(...made);
}

function mark(member) {
  if (member.status === "Down") return "✕";
  if (!member.is_reachable) return "!";
  return member.status === "Up" ? "✓" : "…";
}

const isBad = (member) => mark(member) !== "✓";

// One of which a single other one complains is reached, unless that one reaches nobody.
function isUp(member, members) {
  if (member.is_reachable || member.status !== "Up") return !isBad(member);
  const [by] = member.unreachable_by;
  const missed = members.filter((other) => other.unreachable_by.includes(by)).length;
  return member.unreachable_by.length === 1 && missed + 1 < members.length;
}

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
  at("map").parentElement.hidden = members.length < 2;
}

function log(id, recent, none) {
  const lines = recent.entries.map((entry) => {
    const time = new Date(entry.time_ms).toLocaleTimeString();
    return make("li", `${time}  ${entry.text}`);
  });
  at(id).replaceChildren(...(lines.length ? lines.reverse() : [make("li", none)]));
}

function show(now) {
  const { node } = now;
  const up = node.members.filter((member) => isUp(member, node.members)).length;
  const name = address(node.node);
  document.title = `${up}/${node.members.length} ${place(name)}`;
  at("title").textContent = name;
  // Who is heard to miss others runs.
  const complains = (one) => node.members.some((other) => other.unreachable_by.includes(one.node));
  const isParted = node.members.some((one) => one.unreachable_by.length > 1 && complains(one));
  const how = isParted ? "up and reached by all" : "up";
  at("state").textContent = node.members.length
    ? `${up} of ${node.members.length} members are ${how}, as this node sees it.`
    : `This node is in no cluster: ${node.phase}.`;

  const problems = [...new Set([...node.problems, ...now.seen.flatMap((one) => one.problems)])];
  const closed = [];
  for (const one of now.seen) {
    if (one.is_closed) closed.push(one);
    else if (one.silent && !problems.some((text) => text.includes(one.by))) problems.push(one.silent);
  }
  const several = `${closed.map((one) => one.by).join(", ")} take no questions of this node`;
  const who = closed.length > 1 ? [several] : closed.map((one) => one.silent);
  const unknown = who.map((text) => `${text}: what is wrong there is not known`);
  const fine = closed.length ? "Nothing is wrong with those that answer" : "Nothing is wrong";
  at("problems").className = problems.length ? "" : "none";
  at("problems-title").textContent = problems.length ? "What is wrong" : fine;
  at("problem-list").replaceChildren(...[...problems, ...unknown].map((text) => make("li", text)));

  const time = performance.now();
  const links = linksOf(now);
  draw(now, links);
  const first = [...node.members].sort((one, other) => isBad(other) - isBad(one));
  rows("members", first.map((member) => [
    { text: `${mark(member)} ${member.is_reachable ? member.status : "cannot be reached"}`, kind: isBad(member) ? "bad" : "" },
    place(member.node) + (member.node === node.leader ? " ★" : ""),
    member.roles.join(", "),
    member.app_version,
    member.data_centre,
    member.unreachable_by.map(place).join(", "),
  ]), "None: this node is in no cluster.");

  const order = (link) => (link.up ? 0 : 1e15) + (rate(link, time) ?? 0);
  rows("links", [...links].sort((one, other) => order(other) - order(one)).slice(0, 100).map((link) => [
    link.ends.map(place).join(" – "),
    { text: link.state, kind: link.up ? "" : "bad" },
    { text: link.trip === undefined ? "–" : `${link.trip.toFixed(1)} ms`, kind: "n" },
    { text: rate(link, time) ?? "–", kind: "n" },
    { text: link.queued, kind: "n" },
    link.failure,
  ]), "None.");
  before = { at: time, sent: new Map(links.map((link) => [link.ends.join(" "), link.sent])) };

  rows("groups", now.groups.map((group) => [
    group.name,
    { text: group.size, kind: "n" },
    group.members.slice(0, 10).map((path) => path.replace(/^.*@/, "")).join(", ") + (group.size > 10 ? " …" : ""),
  ]), "None.");
  rows("entities", now.entities.map((one) => [
    one.kind,
    { text: one.here, kind: "n" },
    { text: `${one.shards} of ${one.all_shards}`, kind: "n" },
    { text: one.moving, kind: "n" },
    { text: one.waiting, kind: "n" },
  ]), "None.");
  const byReason = (counts) => Object.entries(counts).map(([reason, count]) => [
    reason.replaceAll("_", " "), { text: count, kind: "n" },
  ]);
  rows("reasons", byReason(now.counts.dead_letters), "None.");
  rows("unanswered", byReason(now.counts.unanswered_asks), "None.");
  log("letters", now.dead_letters, "");
  log("events", now.events, "Nothing yet.");
  at("explanation").textContent = now.explanation;
}

function showSilence() {
  document.title = "no answer";
  at("state").textContent = "What follows is the last that this node has said.";
  at("problems").className = "";
  at("problems-title").textContent = "The node does not answer";
  at("problem-list").replaceChildren();
}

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
