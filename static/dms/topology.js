// The drawing of the network. Updates change colours and links, but never move a site or the viewer's section.
const box = document.getElementById("topology");
const told = document.getElementById("topology-told");
const found = document.getElementById("topology-found");
const query = document.getElementById("topology-q");
const RING = 130; // between rings, in the drawing's own pixels
const ROOM = 90; // along a ring, for each site
const LABELS_MAX = 24; // with more sites, a link shows its round trip only when one points at it
const SHAPES = { reachable: "ellipse", unreachable: "octagon", blocked: "rectangle" };
const places = new Map();
let drawing = null;
let moved = false;

function look() {
  const style = getComputedStyle(document.documentElement);
  const of = (name) => style.getPropertyValue(name).trim();
  const paint = { green: "#2b8a3e", blue: "#0f6fd0", orange: "#e8710a", red: "#c92a2a", grey: of("--dms-muted") };
  const colour = (element) => paint[element.data("colour")] || paint.grey;
  const text = of("--topology-text"); // cytoscape cannot read the format of the page's own text colour
  const font = getComputedStyle(document.body).fontFamily;
  return [
    { selector: "node", style: { width: 30, height: 30, shape: (node) => SHAPES[node.data("state")] || "triangle", "background-color": colour, "border-width": 2, "border-color": of("--dms-card"), label: "data(short)", color: text, "font-family": font, "font-size": 13, "text-valign": "bottom", "text-margin-y": 5, "min-zoomed-font-size": 8, "text-background-color": of("--dms-page"), "text-background-opacity": 0.85, "text-background-padding": 2, "overlay-opacity": 0 } },
    { selector: "#here", style: { width: 44, height: 44, shape: "round-rectangle", "background-color": paint.blue, "font-weight": "bold", "min-zoomed-font-size": 0, "z-index": 2 } },
    { selector: "edge", style: { width: (edge) => Math.max(1, 4 - Math.log10(1 + edge.data("rtt"))), "line-color": colour, opacity: 0.7, "curve-style": "straight", "font-size": 12, color: text, "font-family": font, "text-background-color": of("--dms-page"), "text-background-opacity": 1, "text-background-padding": 2, "min-zoomed-font-size": 8, "overlay-opacity": 0 } },
    { selector: "edge[label]", style: { label: "data(label)" } },
    { selector: "edge[?carried]", style: { "line-style": "dashed" } },
    { selector: ".faded", style: { opacity: 0.15 } },
    { selector: ".found", style: { "border-color": text, "border-width": 4, "min-zoomed-font-size": 0, "z-index": 3 } },
  ];
}

// Place sites on rings around the middle, the nearest first. Sites that appear later get a ring further out.
function settle(sites) {
  const near = [...sites].sort((a, b) => (a.rtt_ms ?? Infinity) - (b.rtt_ms ?? Infinity) || Number(a.id) - Number(b.id));
  let waiting = near.filter((site) => !places.has(site.id));
  let ring = Math.max(0, ...[...places.values()].map((place) => place.ring));
  while (waiting.length) {
    ring += 1;
    const onRing = waiting.slice(0, Math.floor((2 * Math.PI * RING * ring) / ROOM));
    waiting = waiting.slice(onRing.length);
    onRing.forEach((site, index) => {
      const angle = (2 * Math.PI * index) / onRing.length - Math.PI / 2 + (ring % 2 ? 0 : 0.2);
      places.set(site.id, { ring, x: Math.cos(angle) * RING * ring, y: Math.sin(angle) * RING * ring });
    });
  }
}

const words = (site) => `${site.name}: ${site.state}${site.banned ? ", banned" : ""}, ${site.rtt_ms == null ? "round trip not measured" : `${site.rtt_ms} ms`}${site.way ? ` by ${site.way}` : ""}`;
const short = (name) => (name.length > 18 ? `${name.slice(0, 8)}…${name.slice(-8)}` : name);

function elements(answer) {
  settle(answer.sites);
  const named = answer.sites.length <= LABELS_MAX;
  const all = [{ group: "nodes", data: { id: "here", short: short(answer.here), words: `${answer.here}: this site` }, position: { x: 0, y: 0 } }];
  for (const site of answer.sites) {
    const { x, y } = places.get(site.id);
    all.push({ group: "nodes", data: { id: site.id, short: short(site.name), seek: `${site.name} ${site.did}`.toLowerCase(), state: site.state, colour: site.colour, url: site.url, words: words(site) }, position: { x, y } });
    if (site.rtt_ms == null) continue;
    const data = { id: `link-${site.id}`, source: "here", target: site.id, rtt: site.rtt_ms, colour: site.colour, carried: site.path === "relayed", words: words(site) };
    if (named) data.label = `${site.rtt_ms < 1 ? "< 1" : Math.round(site.rtt_ms)} ms`;
    all.push({ group: "edges", data });
  }
  return all;
}

function fit() {
  drawing.fit(drawing.elements(), 40);
  if (drawing.zoom() > 1.2) {
    drawing.zoom(1.2);
    drawing.center();
  }
}

function seek(go) {
  const text = query.value.trim().toLowerCase();
  drawing.batch(() => {
    const hits = text ? drawing.nodes().filter((node) => node.data("seek")?.includes(text)) : drawing.collection();
    drawing.elements().toggleClass("faded", Boolean(text)).removeClass("found");
    hits.union(hits.connectedEdges()).removeClass("faded");
    drawing.getElementById("here").removeClass("faded");
    hits.addClass("found");
    found.textContent = text ? `${hits.length} found` : "";
    if (go && hits.length) {
      moved = true;
      drawing.fit(hits, 80);
      if (drawing.zoom() > 1.2) drawing.zoom(1.2);
      drawing.center(hits);
    }
  });
}

function update(answer) {
  const alone = drawing.nodes().length === 1;
  const fresh = new Map(elements(answer).map((one) => [one.data.id, one]));
  drawing.batch(() => {
    drawing.elements().filter((element) => !fresh.has(element.id())).remove();
    for (const [id, one] of fresh) {
      const known = drawing.getElementById(id);
      if (known.empty()) drawing.add(one);
      else known.data(one.data);
    }
  });
  if (alone && !moved) fit();
  seek(false);
}

function zoom(factor) {
  moved = true;
  drawing.zoom({ level: drawing.zoom() * factor, renderedPosition: { x: drawing.width() / 2, y: drawing.height() / 2 } });
}

function begin(answer) {
  box.querySelector(".chart-empty").hidden = true;
  drawing = window.cytoscape({ container: box, elements: elements(answer), style: look(), layout: { name: "preset" }, minZoom: 0.05, maxZoom: 3, autoungrabify: true, boxSelectionEnabled: false });
  fit();
  box.addEventListener("wheel", (event) => { drawing.userZoomingEnabled(event.ctrlKey); }, { capture: true, passive: true });
  drawing.on("tap", "node[url]", (event) => window.location.assign(event.target.data("url")));
  drawing.on("mouseover", "node, edge", (event) => {
    told.textContent = event.target.data("words");
    box.style.cursor = event.target.data("url") ? "pointer" : "";
  });
  drawing.on("mouseout", "node, edge", () => {
    told.textContent = told.dataset.idle;
    box.style.cursor = "";
  });
  drawing.on("dragpan pinchzoom scrollzoom", () => { moved = true; });
  drawing.on("resize", () => { if (!moved) fit(); });
  document.getElementById("topology-in").addEventListener("click", () => zoom(1.4));
  document.getElementById("topology-out").addEventListener("click", () => zoom(1 / 1.4));
  document.getElementById("topology-fit").addEventListener("click", () => { moved = false; fit(); });
  query.addEventListener("input", () => seek(false));
  document.getElementById("topology-form").addEventListener("submit", (event) => { event.preventDefault(); seek(true); });
  document.addEventListener("dms:theme", () => drawing.style(look()));
}

async function draw() {
  let answer;
  try {
    answer = await (await fetch(box.dataset.topology, { credentials: "same-origin" })).json();
  } catch {
    return; // the connection is down; the next change draws again
  }
  if (!(await window.dmsProgram("cytoscape"))) window.dmsUndrawn(box);
  else if (drawing) update(answer);
  else begin(answer);
}

// Run one fetch at a time; changes that arrive meanwhile cause one more fetch.
let busy = false;
let again = false;
async function redraw() {
  again = busy;
  if (busy) return;
  busy = true;
  await draw();
  busy = false;
  if (again) redraw();
}
document.addEventListener("dms:changed", (event) => { if (event.detail.includes(box.dataset.group)) redraw(); });
redraw();
