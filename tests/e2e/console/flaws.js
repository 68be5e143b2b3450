// The flaws of the page in the browser, as sentences: what is wider than the window, text with too
// little contrast (WCAG 2, 1.4.3), and the findings of axe-core, which must be loaded.
(async () => {
  const flaws = [];
  const channels = (colour) => colour.match(/[\d.]+/g).map(Number);
  const luminance = (colour) => {
    const [r, g, b] = channels(colour)
      .map((value) => value / 255)
      .map((value) => (value <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4));
    return 0.2126 * r + 0.7152 * g + 0.0722 * b;
  };
  const background = (element) => {
    const colour = getComputedStyle(element).backgroundColor;
    return channels(colour)[3] === 0 ? background(element.parentElement) : colour;
  };

  if (document.documentElement.scrollWidth > innerWidth) flaws.push('the page is wider than the window');
  for (const table of document.querySelectorAll('.table')) {
    // The last column of past calls is the MOS.
    const mustFit = innerWidth < 600 || table.querySelector('[data-label=Why]');
    if (mustFit && table.scrollWidth > table.clientWidth) flaws.push('a table is wider than its card');
  }
  // axe-core does not judge the text of pictures.
  for (const element of document.querySelectorAll('svg text')) {
    const text = [...element.childNodes].find((node) => node.nodeType === Node.TEXT_NODE && node.data.trim());
    if (!text || !element.checkVisibility()) continue;
    const style = getComputedStyle(element);
    const colours = [style.fill, background(element)];
    const [darker, lighter] = colours.map(luminance).sort((one, other) => one - other);
    const contrast = (lighter + 0.05) / (darker + 0.05);
    if (contrast < 4.5) flaws.push(`"${text.data.trim()}" has a contrast of ${contrast.toFixed(1)}`);
  }
  // A refresh must not replace the elements that axe-core is looking at.
  const content = document.getElementById('content') ?? {};
  content.replaceChildren = () => {};
  const { violations } = await axe.run({ preload: false, resultTypes: ['violations'] });
  delete content.replaceChildren;
  for (const { id, nodes } of violations) flaws.push(`axe-core: ${id}: ${nodes[0].html}`);
  return flaws;
})();
