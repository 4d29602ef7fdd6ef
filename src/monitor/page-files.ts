import { createHash } from "node:crypto";
import { extname } from "node:path";
import { bundlePage } from "./bundle-page.ts" with { type: "macro" };

interface PageFile {
  readonly text: string;
  readonly headers: Readonly<Record<"content-type" | "etag" | "cache-control", string>>;
}

const TYPES: Readonly<Record<string, string>> = {
  ".html": "text/html; charset=utf-8",
  ".js": "text/javascript; charset=utf-8",
  ".css": "text/css; charset=utf-8",
  ".svg": "image/svg+xml",
};

/**
 * The dashboard's files by URL path. All but "/" have a hash of their content in their name. From source, importing
 * this module takes half a second, so only the server imports it.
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
