// Builds and updates the page. A string always becomes a text node or an attribute value, never markup.

/** @typedef {(event: Event) => unknown} Handler */
/** @typedef {Record<string, string | number | boolean | null | undefined | Handler>} Attributes */

/** @type {WeakMap<EventTarget, Record<string, Handler>>} */
const handlers = new WeakMap();

/** @param {Event} event */
function dispatch(event) {
  if (event.currentTarget) handlers.get(event.currentTarget)?.[event.type]?.(event);
}

/**
 * @param {Element} element
 * @param {Record<string, Handler>} byType
 */
function listen(element, byType) {
  handlers.set(element, byType);
  for (const type of Object.keys(byType)) element.addEventListener(type, dispatch);
}

/**
 * @param {Child} child
 * @returns {Node[]}
 */
function nodesOf(child) {
  if (Array.isArray(child)) return child.flatMap(nodesOf);
  if (!child) return [];
  return [typeof child === "string" ? document.createTextNode(child) : child];
}

/**
 * The Content Security Policy forbids the style attribute, but not the style property.
 * @param {Element} element
 * @param {string} name
 * @param {string} value
 */
function setAttribute(element, name, value) {
  if (name === "style" && element instanceof HTMLElement) element.style.cssText = value;
  else element.setAttribute(name, value);
}

/**
 * Creates an element. An attribute such as onclick takes a function.
 * @template {keyof HTMLElementTagNameMap} K
 * @param {K} tag
 * @param {Attributes} [attributes]
 * @param {...Child} children
 * @returns {HTMLElementTagNameMap[K]}
 */
export function h(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  /** @type {Record<string, Handler>} */
  const byType = {};
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") byType[name.slice(2)] = value;
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value !== null && value !== undefined) setAttribute(element, name, String(value));
  }
  listen(element, byType);
  for (const node of nodesOf(children)) element.append(node);
  return element;
}

/**
 * Creates a line icon from a path on a grid of 16 by 16.
 * @param {string} outline
 */
export function icon(outline) {
  const namespace = "http://www.w3.org/2000/svg";
  const svg = document.createElementNS(namespace, "svg");
  svg.setAttribute("viewBox", "0 0 16 16");
  svg.setAttribute("class", "icon");
  svg.setAttribute("aria-hidden", "true");
  svg.appendChild(document.createElementNS(namespace, "path")).setAttribute("d", outline);
  return svg;
}

/**
 * Makes an element's content equal to the given one with the fewest changes, so that focus, selection, scroll position and typed text
 * survive a refresh. The content of an element with data-keep is left alone.
 * @param {Element} parent
 * @param {Child} content
 */
export function patch(parent, content) {
  const next = nodesOf(content);
  const current = [...parent.childNodes];
  for (const extra of current.slice(next.length)) extra.remove();
  next.forEach((node, i) => {
    const old = current[i];
    if (!old) parent.append(node);
    else if (old.nodeName !== node.nodeName) old.replaceWith(node);
    else if (old instanceof Element && node instanceof Element) patchElement(old, node);
    else if (old.nodeValue !== node.nodeValue) old.nodeValue = node.nodeValue;
  });
}

/**
 * @param {Element} old
 * @param {Element} next
 */
function patchElement(old, next) {
  if (old.hasAttribute("data-keep") && next.hasAttribute("data-keep")) return;
  const input = old instanceof HTMLInputElement && next instanceof HTMLInputElement;
  if (input && old !== document.activeElement && old.defaultValue !== next.defaultValue) old.value = next.value;
  const selected = next instanceof HTMLSelectElement ? next.value : "";
  for (const name of old.getAttributeNames()) if (!next.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of next.attributes) if (old.getAttribute(name) !== value) setAttribute(old, name, value);
  listen(old, handlers.get(next) ?? {});
  patch(old, [...next.childNodes]);
  if (old instanceof HTMLSelectElement && old.value !== selected) old.value = selected;
}

/**
 * Returns one of the elements of index.html.
 * @param {string} id
 */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`index.html has no element ${id}`);
  return element;
}
