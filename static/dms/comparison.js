// Overlays the curves of several runs with uPlot. Their colours are those of the legend.
const { buildLine, buildOptions, formatValue, keepChartsDrawn, positionFormat } = window.dmsCurves;

function findColour(line) {
  return getComputedStyle(document.querySelector(`.run-${line.colour}`)).getPropertyValue("--run");
}

// Runs are thinned at different positions, so each shows its own nearest point.
function describeNearestPoint(line, position, axis) {
  const [positions, values] = line.points;
  const distances = positions.map((other) => Math.abs(other - position));
  const index = distances.indexOf(Math.min(...distances));
  const item = document.createElement("li");
  item.className = `run-mark run-${line.colour}`;
  item.textContent = `${formatValue(values[index], 4)} at ${axis} ${positionFormat.format(positions[index])} · ${line.label}`;
  return item;
}

function showReadout(box, plot, lines) {
  const readout = box.parentElement.querySelector(".comparison-readout");
  const index = plot.cursor.idx;
  readout.hidden = index == null;
  if (index == null) return;
  readout.classList.toggle("at-left", plot.cursor.left > plot.over.clientWidth / 2);
  readout.replaceChildren(...lines.map((line) => describeNearestPoint(line, plot.data[0][index], box.dataset.axis)));
}

keepChartsDrawn(".comparison-chart", (box) => {
  const lines = JSON.parse(box.dataset.lines);
  const series = lines.map((line) => buildLine(findColour(line), line.points[0].length));
  const options = buildOptions(box, series, (plot) => showReadout(box, plot, lines));
  return new window.uPlot(options, window.uPlot.join(lines.map((line) => line.points)), box);
});
