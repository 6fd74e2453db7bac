// The page of a replay. Everything is drawn on canvases from the JSON in #data, which page.py describes. Texts
// enter the document by textContent and fillText only.
//
// In a picture of a year, one pixel stands for several hours, in which hundreds of jobs may start. So curves show the
// mean value for each pixel. It is exact, because steps() also calculates the integral up to each step.
"use strict";
(() => {
const data = JSON.parse(document.getElementById("data").textContent);
const AXIS = 18, GUTTER = 70, NAMED_USERS = 10;
const count = data.start.length;
const whole = {from: 0, to: Math.max(data.end.reduce((a, b) => Math.max(a, b), 0), 1e-6)};
let view = {...whole};

const byId = id => document.getElementById(id);
const colour = name => getComputedStyle(document.documentElement).getPropertyValue(name);

// -- words

function duration(seconds) {
  const parts = [[86400, "d"], [3600, "h"], [60, "min"]];
  const at = parts.findIndex(([size]) => seconds >= size);
  if (at < 0) return `${Number(seconds.toFixed(2))} s`;
  const [size, unit] = parts[at], [less, smaller] = parts[at + 1] || [1, "s"];
  const rest = Math.floor(seconds % size / less);
  return `${Math.floor(seconds / size)} ${unit}${rest ? ` ${rest} ${smaller}` : ""}`;
}

function moment(time, step) {  // format a time since the start, for labels that are `step` seconds apart
  const days = Math.floor(time / 86400), two = value => String(Math.floor(value)).padStart(2, "0");
  if (step >= 86400) return `${days} d`;
  const clock = `${two(time % 86400 / 3600)}:${two(time % 3600 / 60)}${step < 60 ? `:${two(time % 60)}` : ""}`;
  return days ? `${days} d ${clock}` : clock;
}

function describe(job) {
  const lines = [`${data.name[job]}: ${data.size[job]} processor${data.size[job] === 1 ? "" : "s"}`];
  if (data.users[data.user[job]]) lines[0] += `, user ${data.users[data.user[job]]}`;
  lines.push(`submitted at ${moment(data.submit[job], 1)}, waited ${duration(data.start[job] - data.submit[job])}, ` +
    `ran ${duration(data.end[job] - data.start[job])}`);
  return lines.join("\n");
}

// -- steps over time

const sorted = times => Uint32Array.from(times.keys()).sort((one, other) => times[one] - times[other]);

function steps(more, less, change) {  // a step function that grows at some times and falls at others, with its integral
  const rises = sorted(more), falls = sorted(less), times = [], values = [], integrals = [];
  let value = 0, integral = 0, before = whole.from, most = 0;
  for (let rise = 0, fall = 0; rise < count || fall < count;) {
    // If both happen at the same time, the fall comes first. Then no processor counts twice, and a job that starts at
    // once never counts as waiting.
    const grows = fall === count || (rise < count && more[rises[rise]] < less[falls[fall]]);
    const job = grows ? rises[rise++] : falls[fall++], time = grows ? more[job] : less[job];
    integral += value * (time - before);
    value += grows ? change(job) : -change(job);
    most = Math.max(most, value);
    before = time;
    times.push(time); values.push(value); integrals.push(integral);
  }
  return {times, values, integrals, most};
}

function after(times, time) {  // the number of `times` up to `time`
  let low = 0, high = times.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (times[middle] <= time) low = middle + 1; else high = middle;
  }
  return low;
}

function integralAt(curve, time) {
  const place = after(curve.times, time) - 1;
  return place < 0 ? 0 : curve.integrals[place] + curve.values[place] * (time - curve.times[place]);
}

// -- processors

function place() {  // the parts of the schedule: for each, a job and its processors [low, high)
  const ends = sorted(data.end), held = new Array(count), parts = [], free = [[0, data.processors]];
  let ended = 0;
  for (let job = 0; job < count; job++) {  // jobs are in the order of their starts
    while (ended < count && data.end[ends[ended]] <= data.start[job]) {
      for (const range of held[ends[ended]] || []) giveBack(free, range);
      ended++;
    }
    held[job] = take(free, data.size[job]);
    for (const [low, high] of held[job]) parts.push([job, low, high]);
  }
  return parts;
}

function take(free, size) {  // use the lowest free range that is large enough, or else several
  const found = [];
  let at = Math.max(free.findIndex(([low, high]) => high - low >= size), 0);
  while (size > 0 && free.length) {
    const [low, high] = free[at], taken = Math.min(size, high - low);
    found.push([low, low + taken]);
    size -= taken;
    if (low + taken < high) free[at][0] += taken; else free.splice(at, 1);
  }
  return found;
}

function giveBack(free, [low, high]) {  // free ranges stay sorted, and adjacent ones are joined
  let at = 0;
  for (let end = free.length; at < end;) {
    const middle = (at + end) >> 1;
    if (free[middle][0] < low) at = middle + 1; else end = middle;
  }
  const joinsNext = at < free.length && free[at][0] === high, joinsLast = at > 0 && free[at - 1][1] === low;
  if (joinsLast && joinsNext) { free[at - 1][1] = free[at][1]; free.splice(at, 1); }
  else if (joinsLast) free[at - 1][1] = high;
  else if (joinsNext) free[at][0] = low;
  else free.splice(at, 0, [low, high]);
}

// -- drawing

function begin(id) {  // a canvas with sharp pixels: its context, and the size of the plot
  const canvas = byId(id), ratio = window.devicePixelRatio || 1, width = canvas.clientWidth;
  const height = Number(canvas.dataset.height || canvas.getAttribute("height"));
  canvas.dataset.height = height;
  canvas.width = width * ratio;
  canvas.height = height * ratio;
  canvas.style.height = `${height}px`;
  const context = canvas.getContext("2d");
  context.scale(ratio, ratio);
  context.font = "11px system-ui, sans-serif";
  return {context, width: width - GUTTER, height: height - AXIS};
}

function drawFrame({context, width, height}, most) {  // the axes, with the greatest value on top
  context.fillStyle = colour("--faint");
  context.strokeStyle = colour("--line");
  context.strokeRect(GUTTER + 0.5, 0.5, width - 1, height - 1);
  context.fillText(String(most), 2, 10);
  context.fillText("0", 2, height);
  const span = view.to - view.from, rough = span / Math.max(width / 110, 1);
  const sizes = [1, 2, 5, 10, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21600, 43200, 86400];
  const days = 10 ** Math.floor(Math.log10(rough / 86400));
  const step = sizes.find(size => size >= rough) || 86400 * days * [2, 5, 10].find(factor => factor * days * 86400 >= rough);
  for (let tick = Math.ceil(view.from / step) * step; tick <= view.to; tick += step) {
    const x = GUTTER + (tick - view.from) / span * width;
    context.fillRect(x, height, 1, 4);
    context.fillText(moment(tick, step), x + 3, height + 13);
  }
}

function drawCurve(id, curve, most, name) {
  const plot = begin(id), {context, width, height} = plot;
  const second = (view.to - view.from) / width;
  context.beginPath();
  context.moveTo(GUTTER, height);
  let before = integralAt(curve, view.from);
  for (let x = 0; x < width; x++) {
    const integral = integralAt(curve, view.from + (x + 1) * second);
    const y = height - (integral - before) / second / Math.max(most, 1) * height;
    context.lineTo(GUTTER + x, y);
    context.lineTo(GUTTER + x + 1, y);
    before = integral;
  }
  context.lineTo(GUTTER + width, height);
  context.fillStyle = colour(name);
  context.globalAlpha = 0.5;
  context.fill();
  context.globalAlpha = 1;
  drawFrame(plot, most);
}

function drawSchedule() {
  const plot = begin("schedule"), {context, width, height} = plot;
  const across = width / (view.to - view.from), down = height / data.processors;
  const gap = down > 4 ? 1 : 0, otherColour = colour("--idle");
  context.save();
  context.rect(GUTTER, 0, width, height);
  context.clip();
  for (const [job, low, high] of parts) {
    if (data.end[job] < view.from || data.start[job] > view.to) continue;
    context.fillStyle = colours.get(data.user[job]) ?? otherColour;
    const long = (data.end[job] - data.start[job]) * across;
    context.fillRect(GUTTER + (data.start[job] - view.from) * across, height - high * down, long > 4 ? long - 0.5 : long,
      (high - low) * down - gap);
  }
  context.restore();
  drawFrame(plot, data.processors);
}

function draw() {
  drawCurve("busy", busy, data.processors, "--run");
  drawCurve("waiting", waiting, waiting.most, "--wait");
  drawSchedule();
}

// -- the legend

function userColours() {  // only for the users with the most processor time, because more colours would look alike
  const used = data.users.map(() => 0);
  data.user.forEach((user, job) => { used[user] += data.size[job] * (data.end[job] - data.start[job]); });
  const users = [...used.keys()].sort((one, other) => used[other] - used[one]).slice(0, NAMED_USERS);
  // With the golden angle between their hues, successive users get very different colours.
  return new Map(users.map((user, index) =>
    [user, `hsl(${Math.round(210 + index * 137.5) % 360} 55% ${index < NAMED_USERS / 2 ? 60 : 38}%)`]));
}

function addToLegend(text, background) {
  const key = document.createElement("span"), swatch = document.createElement("i");
  swatch.className = "swatch";
  swatch.style.background = background;
  key.append(swatch, text);
  byId("legend").append(key);
}

// -- zoom

function look(from, span) {
  span = Math.min(Math.max(span, (whole.to - whole.from) / 1e6), whole.to - whole.from);
  from = Math.min(Math.max(from, whole.from), whole.to - span);
  view = {from, to: from + span};
  requestAnimationFrame(draw);
}

function zoom(factor, share = 0.5) {
  const span = view.to - view.from;
  look(view.from + share * span * (1 - factor), span * factor);
}

function steer(canvas) {
  const share = event => (event.offsetX - GUTTER) / (canvas.clientWidth - GUTTER);
  let grip = null;
  canvas.addEventListener("wheel", event => {
    event.preventDefault();
    zoom(Math.exp(event.deltaY / 400), share(event));
  }, {passive: false});
  canvas.addEventListener("pointerdown", event => { grip = {share: share(event), from: view.from}; });
  canvas.addEventListener("pointerup", () => { grip = null; });
  canvas.addEventListener("pointermove", event => {
    const span = view.to - view.from;
    if (grip && event.buttons) look(grip.from - (share(event) - grip.share) * span, span);
  });
}

function showTip(event) {
  const canvas = event.target, tip = byId("tip");
  const time = view.from + (event.offsetX - GUTTER) / (canvas.clientWidth - GUTTER) * (view.to - view.from);
  const processor = (1 - event.offsetY / (canvas.clientHeight - AXIS)) * data.processors;
  const found = parts.find(([job, low, high]) =>
    low <= processor && processor < high && data.start[job] <= time && time < data.end[job]);
  tip.hidden = found === undefined;
  if (!found) return;
  tip.textContent = describe(found[0]);
  tip.style.left = `${Math.min(event.clientX + 12, window.innerWidth - 320)}px`;
  tip.style.top = `${event.clientY + 12}px`;
}

// -- the page

document.title = byId("title").textContent = data.title;
byId("about").textContent = data.about;
for (const [name, value] of Object.entries(data.facts)) {
  const term = document.createElement("dt"), text = document.createElement("dd");
  term.textContent = name;
  text.textContent = value;
  byId("facts").append(term, text);
}
if (data.refused.length) {
  byId("refused").hidden = false;
  byId("refused").querySelector("pre").textContent = data.refused.map(([name, reason]) => `${name}: ${reason}`).join("\n");
}
const busy = steps(data.start, data.end, job => data.size[job]);
const waiting = steps(data.submit, data.start, () => 1);
const colours = userColours();
for (const [user, background] of colours) addToLegend(`user ${data.users[user] || "unknown"}`, background);
if (data.users.length > colours.size) addToLegend("other users", "var(--idle)");
const parts = place();
for (const canvas of document.querySelectorAll("canvas")) steer(canvas);
byId("schedule").addEventListener("pointermove", showTip);
byId("schedule").addEventListener("pointerleave", () => { byId("tip").hidden = true; });
byId("zoom-in").addEventListener("click", () => zoom(0.5));
byId("zoom-out").addEventListener("click", () => zoom(2));
byId("zoom-all").addEventListener("click", () => look(whole.from, whole.to - whole.from));
window.addEventListener("resize", draw);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);
draw();
})();
