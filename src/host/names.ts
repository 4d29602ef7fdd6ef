/**
 * Whether a word that the user typed is one of these names or addresses. DNS ignores letter case, and Tailscale prints
 * full names with a final dot.
 */
export function answersTo(names: readonly (string | undefined)[], word: string): boolean {
  const typed = word.toLowerCase().replace(/\.$/, "");
  return typed !== "" && names.some((name) => name?.toLowerCase() === typed);
}
