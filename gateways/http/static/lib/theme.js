// The colour theme: "system", "light" or "dark". The browser remembers the choice.
const KEY = "plait.theme";

export const currentTheme = () => localStorage.getItem(KEY) ?? "system";

export function setTheme(theme) {
  localStorage.setItem(KEY, theme);
  document.documentElement.dataset.theme = theme;
}
