/**
 * Proxmox's Perl and the C programs read bytes: only "\n" ends a line, and only ASCII has white space. JavaScript also
 * ends a line at "\r", U+2028 and U+2029, and takes characters such as U+00A0 for white space. A user with few rights can
 * put those into a value, whose rest would then count as a setting or a heading of its own.
 */

/** It ends with a range, so that a hyphen after it in a class stays a hyphen. */
const SPACE = String.raw` \t-\r`;
const translated = new Map<string, RegExp>();

/** The pattern in which `.`, `^`, `$`, `\s` and `\S` know only those programs' line ends and white space. */
export function unix(pattern: RegExp): RegExp {
  let known = translated.get(pattern.source);
  if (known?.flags !== pattern.flags) {
    known = translate(pattern);
    translated.set(pattern.source, known);
  }
  // A global pattern remembers its position, so callers cannot share one.
  return known.global || known.sticky ? new RegExp(known) : known;
}

function translate({ source, flags, dotAll, multiline }: RegExp): RegExp {
  const meanings: Readonly<Record<string, string>> = {
    "\\s": `[${SPACE}]`,
    "\\S": `[^${SPACE}]`,
    ...(!dotAll && { ".": "[^\\n]" }),
    ...(multiline && { "^": "(?<![^\\n])", $: "(?![^\\n])" }),
  };
  const inClass = (escaped: string) => {
    if (escaped === "\\S") throw new Error(`/${source}/ must use [^\\s] instead of \\S in a class`);
    return escaped === "\\s" ? SPACE : escaped;
  };
  const text = source.replace(/\\.|\[(?:\\.|[^\]\\])*\]|[.^$]/g, (token) =>
    token.startsWith("[") ? token.replace(/\\./g, inClass) : (meanings[token] ?? token),
  );
  return new RegExp(text, flags);
}

/** Like `text.trim()`, for ASCII's white space. */
export function trim(text: string): string {
  return trimEnd(text).replace(/^[\t-\r ]+/, "");
}

export function trimEnd(text: string): string {
  let end = text.length;
  while (end > 0 && " \t\n\v\f\r".includes(text.charAt(end - 1))) end--;
  return text.slice(0, end);
}
