/**
 * Wraps the parser of a file that services read again and again. The file is still read each time, but an unchanged
 * text is not parsed again. Callers share the result, and must not modify it. `count` is the number of different
 * texts to remember.
 */
export function rememberLast<Text extends string | undefined, T>(
  parse: (text: Text) => T,
  count = 1,
): (text: Text) => T {
  let known: readonly { readonly text: Text; readonly value: T }[] = [];
  return (text) => {
    const found = known.find((one) => one.text === text) ?? { text, value: parse(text) };
    if (found !== known[0]) known = [found, ...known.filter((one) => one !== found)].slice(0, count);
    return found.value;
  };
}
