// The list of log lines or events, and the form above it. page.js passes on the lines that the server sends.
"use strict";

const MAX_CHARACTERS = 20e6; // of all lines together
const MAX_NAMED = 10; // tasks in the notice of dropped lines
const log = document.getElementById("log");

// After a lost connection the server repeats some lines (see pages/logs.py). Several lines of a stream may have the same time.
const newest = new Map(); // by stream: the time of its last line, and how many lines had that time
let repeated = new Map(); // the same, for the streams whose lines are being repeated
const notices = new Set(); // since the last line

function expectRepeats() {
  repeated = structuredClone(newest);
}

function isNew(line) {
  const { stream } = line.dataset;
  if (!stream) return !line.className || (!notices.has(line.textContent) && notices.add(line.textContent));
  const at = BigInt(line.dataset.at);
  const known = repeated.get(stream);
  if (known && (at < known.at || (at === known.at && known.count-- > 0))) return false;
  repeated.delete(stream);
  notices.clear();
  const last = newest.get(stream);
  newest.set(stream, { at, count: last?.at === at ? last.count + 1 : 1 });
  return true;
}

let characters = 0;
const shortened = new Set(); // the tasks that have lost lines

function dropOldLines() {
  let left = log.childElementCount;
  const before = left;
  for (; left > log.dataset.limit || (characters > MAX_CHARACTERS && left > 1); left--) {
    const line = log.firstElementChild;
    characters -= line.textContent.length;
    if (line.dataset.stream) shortened.add(line.querySelector("b").textContent);
    line.remove();
  }
  if (left === before) return;
  const names = [...shortened].sort().slice(0, MAX_NAMED).join(", ") + (shortened.size > MAX_NAMED ? " and others" : "");
  const dropped = document.getElementById("dropped");
  dropped.hidden = false;
  dropped.textContent = `This page is full, and shows only its last ${left} lines.`;
  if (names) dropped.textContent += ` Earlier lines of ${names} are left out. Choose a time range, or download them.`;
}

function addLines(lines) {
  const atEnd = log.scrollHeight - log.scrollTop - log.clientHeight < 40;
  for (const line of lines.filter(isNew)) {
    characters += line.textContent.length;
    log.append(line);
  }
  dropOldLines();
  if (atEnd) log.scrollTop = log.scrollHeight;
}

// Addresses have times in UTC, so that they mean the same to everybody. The fields show local time.
// A range from the list and the fields exclude each other.
const toSecond = (milliseconds) => new Date(milliseconds).toISOString().slice(0, 19);
for (const zone of document.querySelectorAll(".zone")) zone.remove();
for (const field of document.querySelectorAll('[type="datetime-local"]')) {
  const range = field.form.elements.last;
  if (field.defaultValue && field.value) {
    const at = new Date(`${field.defaultValue}Z`);
    field.value = toSecond(at - at.getTimezoneOffset() * 60000);
  }
  field.addEventListener("input", () => (range.value = "times"));
  range.addEventListener("change", () => range.value === "times" || (field.value = ""));
  field.form.addEventListener("formdata", (event) => field.value && event.formData.set(field.name, toSecond(new Date(field.value))));
}
