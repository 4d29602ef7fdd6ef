/**
 * Wraps the parser of a file that services read many times a second. The file is still read each time, but an unchanged
 * text is not parsed again. Callers share the result, and must not modify it.
 */
export function rememberLast<Text extends string | undefined, T>(
  parse: (text: Text) => T,
): (text: Text) => T {
  let last: { readonly text: Text; readonly value: T } | undefined;
  return (text) => {
    if (!last || last.text !== text) last = { text, value: parse(text) };
    return last.value;
  };
}
