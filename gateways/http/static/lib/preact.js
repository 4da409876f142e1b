// Preact with htm templates. Values in a template become text nodes or attributes, never markup.
import htm from "../vendor/htm.js";
import { h, options } from "../vendor/preact.js";
import { visible } from "./format.js";

// These show names, in which a line break or tab would pass for a space.
const NAME_ELEMENTS = ["a", "h1", "td", "dt", "option"];

// Every text that the console shows passes here. The values of form fields stay exact, because they are sent back.
options.vnode = (node) => {
  const { type, props } = node;
  if (typeof props === "string") node.props = visible(props);
  else if (typeof type === "string") {
    if (type === "option" && typeof props.children === "string") props.value ??= props.children;
    if (NAME_ELEMENTS.includes(type) && typeof props.children === "string")
      props.children = props.children.replaceAll("\n", "\\n").replaceAll("\t", "\\t");
    for (const name of ["title", "aria-label", "placeholder"])
      if (typeof props[name] === "string") props[name] = visible(props[name]);
  }
};

export const html = htm.bind(h);
export { render } from "../vendor/preact.js";
export { useEffect, useErrorBoundary, useLayoutEffect, useRef, useState } from "../vendor/preact-hooks.js";
