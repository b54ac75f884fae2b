"use strict";
// Shows the stored states of one kind. Keys and states are users' text, which is never interpreted
// as HTML, and never becomes part of a URL.

const byId = (id) => document.getElementById(id);
const kind = new URLSearchParams(location.search).get("kind");
const PAGE_ROWS = 20;
const MAX_STATE_CHARACTERS = 200000;
const MAX_ROW_CHARACTERS = 2000;

// Makes control characters and direction overrides visible.
const visible = (text) => text.replace(
  /[\p{Cc}\p{Bidi_Control}\u200b\u2028\u2029\ufeff]/gu,
  (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`,
);

function createElement(name, text = "", className = "") {
  return Object.assign(document.createElement(name), { textContent: visible(text), className });
}

function setStatus(panel, text, className = "") {
  Object.assign(byId(`${panel}-status`), { textContent: visible(text), className });
}

async function request(read) {
  const options = { method: "POST", body: JSON.stringify({ kind, read }), signal: AbortSignal.timeout(15000) };
  const response = await fetch("states/read", options).catch(() => {
    throw new Error("The node does not answer.");
  });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

// The latest reads of each panel. The answers to earlier reads are dropped.
const latest = new Map();

async function load(panel, reads, show) {
  latest.set(panel, reads);
  byId(panel).ariaBusy = "true";
  const answers = await Promise.all(reads.map(request)).catch((error) => error);
  if (latest.get(panel) !== reads) return;
  const hasFailed = !Array.isArray(answers);
  byId(panel).ariaBusy = "false";
  byId(panel).hidden = hasFailed;
  setStatus(panel, hasFailed ? answers.message : "", "bad");
  if (!hasFailed) show(...answers);
}

// Indents JSON without parsing it, because parsing would round large integers.
function indent(json) {
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, 32))}`;
  return json.replace(/"(?:[^"\\]|\\[^])*"?|\{\}|\[\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") depth += 1;
    if (token === "}" || token === "]") depth -= 1;
    if (["{", "[", ","].includes(token)) return token + newline();
    if (["}", "]"].includes(token)) return newline() + token;
    return token === ":" ? ": " : visible(token.trim());
  });
}

function formatState({ json, hex }) {
  const text = json ?? hex;
  const start = text.slice(0, MAX_STATE_CHARACTERS);
  const rest = start === text ? "" : "\n… `tellwire state` prints the whole state.";
  return (json === undefined ? start.replace(/../g, "$& ") : indent(start)) + rest;
}

function messageItem({ id, origin, name, sender, wire_name, due_ms, attempts, error }) {
  const item = createElement("li");
  const due = due_ms === null ? "parked" : `due ${new Date(due_ms).toLocaleString()}`;
  const facts = [due, wire_name, `ID ${id}`, attempts && `failed attempts: ${attempts}`];
  item.append(
    createElement("div", [origin, name && `“${name}”`, sender && `from ${sender}`].filter(Boolean).join(" ")),
    createElement("div", facts.filter(Boolean).join(" · "), "key"),
    createElement("div", error ?? "", "key bad"),
  );
  return item;
}

let selectedKey;

function markSelected() {
  for (const row of byId("keys").rows) row.ariaCurrent = String(row.dataset.key === selectedKey);
}

function showEntity(key) {
  selectedKey = key;
  byId("key").value = key;
  markSelected();
  load("entity", [{ state: { key } }, { pending: { key } }], (report, messages) => {
    const { version, wire_name, bytes, fields, error, collections = [] } = report;
    const state = fields === undefined ? report.state : { json: fields };
    const size = `${bytes.toLocaleString("en")} ${bytes === 1 ? "byte" : "bytes"}${state?.hex ? ", in hex" : ""}`;
    byId("entity-key").textContent = visible(key);
    byId("facts").textContent = state || error ? visible(`Version ${version} · ${wire_name} · ${size}`) : "No state is stored.";
    byId("decode-error").textContent = error ? visible(`The host cannot ${state ? "decode" : "send"} this state: ${error}`) : "";
    byId("state").textContent = state ? formatState(state) : "";
    showCollections(collections);
    byId("no-messages").hidden = messages.length > 0;
    byId("messages").replaceChildren(...messages.map(messageItem));
    byId("facts").scrollIntoView({ block: "nearest" });
  });
}

function showCollections(names) {
  const selected = byId("collection").value;
  byId("collections").hidden = names.length === 0;
  byId("collection").replaceChildren(...names.map((name) => new Option(visible(name), name, false, name === selected)));
  if (names.length > 0) showRows([]);
}

function collectionRow({ id, wire_name, fields, value: { json, hex } }) {
  const text = fields ?? json ?? `${wire_name} in hex: ${hex}`;
  const rest = text.length > MAX_ROW_CHARACTERS ? "…" : "";
  const row = createElement("tr");
  row.append(createElement("td", id, "text"), createElement("td", text.slice(0, MAX_ROW_CHARACTERS) + rest, "text"));
  return row;
}

// Shows the rows after the last of `cursors`, which has one ID for each earlier page.
function showRows(cursors) {
  const filter = { is_reversed: Boolean(byId("row-order").value), limit: PAGE_ROWS, after: cursors.at(-1) };
  load("rows", [{ rows: { key: selectedKey, collection: byId("collection").value, filter } }], ({ rows, next }) => {
    if (rows.length === 0) setStatus("rows", "None.");
    byId("rows").hidden = rows.length === 0 && cursors.length === 0;
    byId("row-list").replaceChildren(...rows.map(collectionRow));
    byId("row-page").textContent = `Page ${cursors.length + 1}`;
    byId("previous-rows").disabled = cursors.length === 0;
    byId("previous-rows").onclick = () => showRows(cursors.slice(0, -1));
    byId("next-rows").disabled = next === undefined;
    byId("next-rows").onclick = () => showRows([...cursors, next]);
  });
}

function keyRow({ key, value, wire_name, bytes }) {
  const row = createElement("tr");
  const button = createElement("button", key);
  button.onclick = () => showEntity(key);
  row.dataset.key = key;
  row.appendChild(createElement("td", "", "text")).append(button);
  if (value !== undefined) row.append(createElement("td", value, "text"));
  row.append(createElement("td", wire_name), createElement("td", bytes.toLocaleString("en"), "n"));
  return row;
}

// Shows the page after the last of `cursors`, which has one cursor for each earlier page.
function showPage(filter, cursors) {
  load("list", [{ list: { ...filter, limit: PAGE_ROWS, cursor: cursors.at(-1) } }], ({ states, next, indexes }) => {
    if (byId("index").length === 1) byId("index").append(...indexes.map((name) => new Option(name)));
    if (states.length === 0) setStatus("list", filter.index ? "No state matches." : "No states are stored.");
    byId("list").hidden = states.length === 0 && cursors.length === 0;
    byId("value-heading").hidden = !filter.index;
    byId("keys").replaceChildren(...states.map(keyRow));
    markSelected();
    byId("page").textContent = `Page ${cursors.length + 1}`;
    byId("previous").disabled = cursors.length === 0;
    byId("previous").onclick = () => showPage(filter, cursors.slice(0, -1));
    byId("next").disabled = !next;
    byId("next").onclick = () => showPage(filter, [...cursors, next]);
  });
}

function applyFilter(event) {
  event?.preventDefault();
  const index = byId("index").value;
  for (const id of ["match", "value", "order"]) byId(id).disabled = !index;
  const filter = { index, [byId("match").value]: byId("value").value, is_reversed: Boolean(byId("order").value) };
  showPage(index ? filter : {}, []);
}

byId("filter").onsubmit = applyFilter;
for (const id of ["index", "match", "order"]) byId(id).onchange = applyFilter;
byId("row-filter").onchange = () => showRows([]);
byId("lookup").onsubmit = (event) => {
  event.preventDefault();
  showEntity(byId("key").value);
};
if (kind) {
  document.title = byId("title").textContent = `Stored states of ${visible(kind)}`;
  applyFilter();
} else {
  location.replace("./");
}
