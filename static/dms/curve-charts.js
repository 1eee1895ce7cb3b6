// The axes of a chart with training curves, and its life on a live page, where each morph removes the old charts.
const positionFormat = new Intl.NumberFormat("en", { maximumFractionDigits: 2 });

function formatValue(value, digits) {
  const magnitude = Math.abs(value);
  if (magnitude >= 1e9 || (magnitude > 0 && magnitude < 1e-3)) {
    return Number(value.toPrecision(digits)).toExponential();
  }
  return value.toLocaleString("en", magnitude >= 1e3 ? { maximumFractionDigits: 0 } : { maximumSignificantDigits: digits });
}

// A constant curve, or a single point, lies in the middle.
function computeRange(_, low, high) {
  const scale = Math.max(Math.abs(low), Math.abs(high));
  const margin = high - low > scale * 1e-9 ? 0 : scale / 10 || 1;
  return [low - margin, high + margin];
}

// The options of uPlot for a box with `data-axis`. `lines` are its series, and `showReadout` follows the cursor.
function buildOptions(box, lines, showReadout) {
  const style = getComputedStyle(box);
  const [text, grid] = ["--dms-muted", "--dms-grid"].map((name) => style.getPropertyValue(name));
  const axis = { stroke: text, ticks: { show: false }, font: `11px ${style.fontFamily}` };
  return {
    width: box.clientWidth,
    height: box.clientHeight,
    padding: [10, 24, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false } },
    hooks: { setCursor: [showReadout] },
    scales: { x: { time: false, range: computeRange }, y: { range: computeRange } },
    series: [{}, ...lines],
    axes: [
      {
        ...axis,
        size: 24,
        space: 90,
        grid: { show: false },
        // Steps and epochs are whole numbers.
        incrs: Array.from({ length: 48 }, (_, index) => [1, 2, 5][index % 3] * 10 ** Math.floor(index / 3)),
        values: (_, ticks) => ticks.map((tick, index) => `${index ? "" : `${box.dataset.axis} `}${positionFormat.format(tick)}`),
      },
      {
        ...axis,
        size: 56,
        grid: { stroke: grid, width: 1 },
        splits: (_, __, low, high) => [low, (low + high) / 2, high],
        values: (_, ticks) => ticks.map((tick) => formatValue(tick, 3)),
      },
    ],
  };
}

function buildLine(colour, pointCount) {
  return { stroke: colour, width: 1.5, spanGaps: true, points: { show: pointCount <= 20, fill: colour } };
}

// Gives each box that matches `selector` the plot that `createPlot` returns for it, if any.
function keepChartsDrawn(selector, createPlot) {
  const plots = new Map();

  async function drawCharts({ again = false } = {}) {
    if (!document.querySelector(selector) || !(await window.dmsDrawer())) return;
    for (const [box, plot] of plots) {
      if (again || !plot.root.isConnected) {
        plot.destroy();
        plots.delete(box);
      }
    }
    for (const box of document.querySelectorAll(selector)) {
      const plot = plots.get(box) ?? createPlot(box);
      if (plot) plots.set(box, plot);
    }
  }

  document.addEventListener("dms:morphed", () => drawCharts());
  document.addEventListener("dms:theme", () => drawCharts({ again: true }));
  window.addEventListener("resize", () => {
    for (const [box, plot] of plots) plot.setSize({ width: box.clientWidth, height: box.clientHeight });
  });
  drawCharts();
}

window.dmsCurves = { buildLine, buildOptions, formatValue, keepChartsDrawn, positionFormat };
