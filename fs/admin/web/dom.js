// Builds elements. Strings always become text nodes, so no name from the cluster is ever parsed as HTML.

/** @typedef {Node | string} Child */

/**
 * Returns the element that index.html must have at `selector`.
 * @param {string} selector
 * @param {ParentNode} [parent]
 */
export function find(selector, parent = document) {
  const found = parent.querySelector(selector);
  if (!(found instanceof HTMLElement)) throw new Error(`the page has no ${selector}`);
  return found;
}

/**
 * @param {string} tag
 * @param {string} className
 * @param {...Child} children
 */
export function element(tag, className, ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children);
  return made;
}

/**
 * One line of text that is cut off when it is too long, with the full text as its tooltip.
 * @param {string} tag
 * @param {string} text
 * @param {string} [className]
 */
export function clipped(tag, text, className = "") {
  const made = element(tag, `clip ${className}`, text);
  made.title = text;
  return made;
}

/**
 * A horizontal bar.
 * @param {string} label What the bar shows, for the tooltip and for screen readers.
 * @param {...[string, number]} parts The tone of each part, and its share from 0 to 1.
 */
export function bar(label, ...parts) {
  const made = element("div", "bar");
  made.title = label;
  made.setAttribute("role", "img");
  for (const [tone, share] of parts) {
    const part = element("span", tone);
    part.style.width = `${100 * Math.min(1, Math.max(0, share || 0))}%`;
    made.append(part);
  }
  return made;
}

/**
 * The content of a panel that has nothing to list.
 * @param {string} title
 * @param {string} [detail]
 */
export function empty(title, detail = "") {
  return element("div", "empty", element("strong", "", title), detail);
}

/**
 * Replaces the children of `parent` only if they differ, which keeps a selection in text that did not change.
 * @param {HTMLElement} parent
 * @param {...Child} children
 */
export function update(parent, ...children) {
  const next = element("div", "", ...children).childNodes;
  const old = parent.childNodes;
  if (next.length === old.length && [...next].every((node, index) => node.isEqualNode(old[index]))) return;
  parent.replaceChildren(...next);
}

/**
 * Sets the note in a panel's heading, and its body.
 * @param {string} id
 * @param {string} note
 * @param {...Child} children
 */
export function fill(id, note, ...children) {
  update(find(`#${id} h2 small`), note);
  update(find(`#${id} .body`), ...children);
}
