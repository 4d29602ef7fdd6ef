/** Parses lists of secret URLs. No message quotes one. */

import { z } from "zod";
import { givenLines, unquoted } from "../../host/given-file.ts";
import { keepSecret } from "../../host/log.ts";

/** The value of a setting with one URL on each line, or "off" for none. A URL may begin with `prefix`. */
export function urlList(prefix = /^/): z.ZodType<string[], string> {
  return z.string().transform((text, context) => {
    if (text.trim() === "off") return [];
    const lines = urlLines(text);
    for (const { number, url } of lines) {
      const why = whyNoUrl(url.replace(prefix, ""));
      if (why !== undefined)
        context.addIssue({ code: "custom", message: `line ${number} is not a valid URL: ${why}` });
    }
    return [...new Set(lines.map(({ url }) => url))];
  });
}

/** The lines that are neither blank nor comments. They are kept out of the log from now on. */
export function urlLines(text: string): { readonly number: number; readonly url: string }[] {
  return givenLines(text).flatMap(({ number, text: line }) => {
    const url = unquoted(line.trim());
    if (url.startsWith("#")) return [];
    keepSecret(url);
    return { number, url };
  });
}

/** A URL parser accepts stray text as part of the path, and the requests would then go to the wrong place. */
export function whyNoUrl(text: string): string | undefined {
  if (!/^https?:\/\//i.test(text)) return "it does not start with https:// or http://";
  // A relay may take another URL as a parameter or as its path.
  if (/(?:[^=/]|:\/\/)https?:\/\//i.test(text)) return "a second URL follows the first";
  if (/[\s\p{Cc}<>"“”\\]|[,;'’`]$|[^.]\.$|^[^(]*\)$/u.test(text))
    return "other text or punctuation follows the URL";
  if (/…|\.\.\.|\*\*\*/.test(text)) return "it was copied from a shortened display";
  if (/\/\$(?:\{\w+\}|[A-Z_]+)(?:\/|$)/.test(text)) return "a variable in it was not replaced by its value";
  return z.url().safeParse(text).success ? undefined : "its host name or port is not valid";
}
