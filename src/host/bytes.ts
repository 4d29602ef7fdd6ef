/**
 * Decodes UTF-8 without losing invalid bytes, which users' comments in a file may contain. Each such byte becomes a
 * lone surrogate from U+DC80 to U+DCFF, which valid text never has, so that `bytesOf` can restore it.
 */
export function textOf(bytes: Uint8Array): string {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return textWithStrayBytes(bytes);
  }
}

function textWithStrayBytes(bytes: Uint8Array): string {
  // In latin1 each byte is one character, so a regular expression can match the valid sequences of RFC 3629.
  const raw = Buffer.from(bytes).toString("latin1");
  return raw.replace(SEQUENCES, (valid, stray: string | undefined) =>
    stray === undefined
      ? Buffer.from(valid, "latin1").toString("utf8")
      : String.fromCharCode(0xdc00 + stray.charCodeAt(0)),
  );
}

const SEQUENCES = new RegExp(
  [
    "[\\xc2-\\xdf][\\x80-\\xbf]",
    "\\xe0[\\xa0-\\xbf][\\x80-\\xbf]|[\\xe1-\\xec\\xee\\xef][\\x80-\\xbf]{2}|\\xed[\\x80-\\x9f][\\x80-\\xbf]",
    "\\xf0[\\x90-\\xbf][\\x80-\\xbf]{2}|[\\xf1-\\xf3][\\x80-\\xbf]{3}|\\xf4[\\x80-\\x8f][\\x80-\\xbf]{2}",
    "([\\x80-\\xff])",
  ].join("|"),
  "g",
);

/** The inverse of `textOf`. */
export function bytesOf(text: string): Uint8Array {
  // With the flag "u" a surrogate pair is one character, and does not match.
  const parts = text.split(/([\uDC80-\uDCFF])/u);
  return Buffer.concat(
    parts.map((part, index) =>
      index % 2 === 1 ? Buffer.of(part.charCodeAt(0) - 0xdc00) : Buffer.from(part),
    ),
  );
}
