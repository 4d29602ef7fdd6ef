/**
 * Whether a word that the user typed is one of these names or addresses. DNS ignores letter case, and Tailscale prints
 * full names with a final dot.
 */
export function answersTo(names: readonly (string | undefined)[], word: string): boolean {
  const typed = canonical(word.replace(/\.$/, ""));
  return typed !== "" && names.some((name) => name !== undefined && canonical(name) === typed);
}

/** An IPv6 address has many spellings, and may stand in brackets. */
function canonical(name: string): string {
  const url = name.includes(":") ? URL.parse(`http://[${name.replace(/^\[(.*)\]$/, "$1")}]`) : null;
  return url?.hostname ?? name.toLowerCase();
}
