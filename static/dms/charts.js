// Usage charts: uPlot draws one line for each series that a JSON address returns, and fetches it every 15 s.
const charts = new Map();
const SPOKEN = { "%": "percent", ms: "milliseconds", "°C": "degrees Celsius", W: "watts" };
const DASHES = [undefined, [6, 3], [2, 3]];

function colours() {
  const style = getComputedStyle(document.documentElement);
  const of = (name) => style.getPropertyValue(name).trim();
  return { series: [of("--dms-blue"), of("--dms-orange"), of("--dms-green")], text: of("--dms-muted"), grid: of("--dms-grid") };
}

function options(box, names) {
  const paint = colours();
  const axis = { stroke: paint.text, grid: { stroke: paint.grid, width: 1 }, ticks: { show: false }, font: `11px ${getComputedStyle(document.body).fontFamily}` };
  return {
    width: box.clientWidth,
    height: 200,
    padding: [null, 30, null, null], // room for the right half of the last label
    legend: { live: true },
    cursor: { points: { size: 6 } },
    scales: { y: { range: names.unit === "%" ? [0, 100] : (_, low, high) => [0, Math.max(1, high * 1.2)] } },
    axes: [{ ...axis, space: 90, values: window.dmsTimeLabels(names.days) }, { ...axis, size: names.unit === "%" ? 48 : 72, values: (_, ticks) => ticks.map((tick) => `${tick} ${names.unit}`) }],
    series: [{}, ...names.map((name, index) => ({
      label: name,
      // More than three lines use each colour again, with another dash.
      stroke: paint.series[index % 3],
      width: 2,
      dash: DASHES[(index + Math.floor(index / 3)) % 3],
      value: (_, value) => (value == null ? names.gap : `${value.toFixed(1)} ${names.unit}`),
    }))],
  };
}

async function draw(box) {
  let answer;
  try {
    answer = await (await fetch(box.dataset.chart, { credentials: "same-origin" })).json();
  } catch {
    return;
  }
  const columns = [answer.at, ...answer.series.map((line) => line.values)];
  const unit = box.dataset.unit || "%";
  const gap = box.dataset.gap || "–"; // shown for a sample without a value
  const spoken = SPOKEN[unit];
  const said = answer.series.map((line) => {
    const last = line.values.at(-1);
    return last == null ? box.dataset.gap && line.values.length ? `${line.name}: ${gap}` : "" : `${line.name} ${last.toFixed(0)} ${spoken} now, at most ${Math.max(...line.values).toFixed(0)}`;
  }).filter(Boolean).join("; ");
  box.setAttribute("aria-label", `${box.dataset.title}: ${said || "no samples yet"}`);
  const empty = box.querySelector(".chart-empty");
  const hasData = answer.series.some((line) => window.dmsHasLine(line.values));
  if (empty) empty.hidden = hasData;
  if (!hasData) {
    charts.get(box)?.plot.destroy();
    charts.delete(box);
    return;
  }
  if (!(await window.dmsDrawer())) return window.dmsUndrawn(box);
  const known = charts.get(box);
  if (known?.names.length === answer.series.length) {
    known.plot.setData(columns);
    showLatest(known.plot);
  } else {
    known?.plot.destroy(); // a GPU has come or gone, and uPlot needs a column for each of its lines
    const names = answer.series.map((line) => line.name);
    names.unit = unit;
    names.gap = gap;
    names.days = (answer.at.at(-1) - answer.at[0]) / 86400;
    charts.set(box, { names, plot: plotted(box, names, columns) });
  }
}

function plotted(box, names, columns) {
  const plot = new window.uPlot(options(box, names), columns, box);
  showLatest(plot);
  plot.over.addEventListener("mouseleave", () => showLatest(plot));
  return plot;
}

// Without a pointer over the chart, the legend shows the newest sample.
function showLatest(plot) {
  const show = () => plot.setLegend({ idx: plot.data[0].length - 1 }, false);
  show();
  requestAnimationFrame(show); // uPlot empties the legend once more when it paints
}

function redraw() {
  for (const [box, chart] of charts) {
    const data = chart.plot.data;
    chart.plot.destroy();
    chart.plot = plotted(box, chart.names, data);
  }
}

const boxes = [...document.querySelectorAll("[data-chart]")];
boxes.forEach(draw);
setInterval(() => { if (!document.hidden) boxes.forEach(draw); }, 15000);
document.addEventListener("dms:theme", redraw);
let resizing = 0;
window.addEventListener("resize", () => {
  clearTimeout(resizing);
  resizing = setTimeout(() => charts.forEach(({ plot }, box) => {
    plot.setSize({ width: box.clientWidth, height: 200 });
    showLatest(plot);
  }), 100);
});
