import { createHash } from "node:crypto";
import { extname } from "node:path";
import { bundlePage } from "./bundle-page.ts" with { type: "macro" };

interface PageFile {
  readonly text: string;
  /** Type, ETag and how long a browser may keep it. */
  readonly headers: Readonly<Record<"content-type" | "etag" | "cache-control", string>>;
}

const TYPES: Readonly<Record<string, string>> = {
  ".html": "text/html; charset=utf-8",
  ".js": "text/javascript; charset=utf-8",
  ".css": "text/css; charset=utf-8",
  ".svg": "image/svg+xml",
};

/**
 * The page's files by their path: "/", and those that it loads, whose names have a hash of what is in them. From source
 * the first import of this module takes half a second, so only what serves the page loads it.
 */
export const PAGE_FILES: ReadonlyMap<string, PageFile> = new Map(
  bundlePage().map(({ name, text }) => {
    const isIndex = name === "index.html";
    const headers = {
      "content-type": TYPES[extname(name)] ?? "application/octet-stream",
      etag: `"${createHash("sha256").update(text).digest("base64url").slice(0, 16)}"`,
      "cache-control": isIndex ? "no-cache" : "public, max-age=31536000, immutable",
    };
    return [isIndex ? "/" : `/${name}`, { text, headers }];
  }),
);
