// Draws the last hour as one bar per minute, with a value axis and a time axis.

import { replace } from './dom.js';

const MINUTES = 60;
const MARGIN = { left: 52, right: 14, top: 8, bottom: 20 };

function shape(name, attributes, ...content) {
  const made = document.createElementNS('http://www.w3.org/2000/svg', name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  made.append(...content);
  return made;
}

// Returns a round number of at least `value` whose half is a whole number.
function axisEnd(value) {
  const unit = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return [2, 4, 6, 10].map((factor) => factor * unit).find((end) => end >= value);
}

// `valueAt(n)` returns the value of n minutes ago.
export function drawChart(svg, valueAt, format) {
  const { width, height } = svg.getBoundingClientRect();
  if (!width) return;
  const values = Array.from({ length: MINUTES }, (_, ago) => valueAt(ago) ?? 0);
  const highest = Math.max(...values), end = axisEnd(highest);
  const step = (width - MARGIN.left - MARGIN.right) / MINUTES;
  const x = (ago) => width - MARGIN.right - ago * step;
  const y = (value) => MARGIN.top + (height - MARGIN.top - MARGIN.bottom) * (1 - value / end);
  const shapes = [];
  for (const value of [0, end / 2, end]) {
    shapes.push(
      shape('line', { x1: x(MINUTES), x2: x(0), y1: y(value), y2: y(value) }),
      shape('text', { x: MARGIN.left - 6, y: y(value) + 4, 'text-anchor': 'end' }, format(value)));
  }
  for (let ago = 0; ago <= MINUTES; ago += 15) {
    shapes.push(
      shape('line', { x1: x(ago), x2: x(ago), y1: y(0), y2: y(0) + 4 }),
      shape('text', { x: x(ago), y: height - 3, 'text-anchor': 'middle' }, ago ? `−${ago} min` : 'now'));
  }
  values.forEach((value, ago) => {
    if (!value) return;
    const size = Math.max(1, y(0) - y(value));
    const title = shape('title', {}, `${format(value)}, ${ago} min ago`);
    shapes.push(shape('rect', { x: x(ago + 1), y: y(0) - size, width: Math.max(1, step - 1), height: size }, title));
  });
  svg.setAttribute('aria-label', `The highest value in the last hour is ${format(highest)}`);
  replace(svg, shapes);
}
