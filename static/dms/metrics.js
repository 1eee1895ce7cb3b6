// Draws the curves of the card Metrics with uPlot. live.js fetches the card.
const { buildLine, buildOptions, formatValue, keepChartsDrawn, positionFormat } = window.dmsCurves;

function showReadout(box, plot) {
  const readout = box.parentElement.querySelector(".metrics-readout");
  const index = plot.cursor.idx;
  readout.hidden = index == null;
  if (index == null) return;
  const [position, value] = plot.data.map((column) => column[index]);
  readout.textContent = `${formatValue(value, 4)} at ${box.dataset.axis} ${positionFormat.format(position)}`;
}

keepChartsDrawn(".metrics-chart", (box) => {
  const columns = JSON.parse(box.dataset.columns);
  if (!columns[0].length) return null;
  const line = buildLine(getComputedStyle(box).getPropertyValue("--dms-blue"), columns[0].length);
  return new window.uPlot(buildOptions(box, [line], (plot) => showReadout(box, plot)), columns, box);
});
