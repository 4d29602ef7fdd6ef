/**
 * The part of the npm registry that install.sh needs, as static files. For a host without internet, such as one in the
 * lab, `node run.mjs test/install/registry.ts DIRECTORY` writes them.
 */

import { existsSync } from "node:fs";
import { copyFile, mkdir } from "node:fs/promises";
import { dirname, join } from "node:path";
import lock from "../../package-lock.json" with { type: "json" };
import { runOk } from "../../scripts/run-ok.ts";

const BUN = `node_modules/@oven/bun-linux-${process.arch === "arm64" ? "aarch64" : "x64"}`;

/** The files come from npm's cache, which has them after `npm ci`. */
export async function writeRegistry(into: string): Promise<void> {
  const cache = (await runOk(["npm", "config", "get", "cache"])).trim();
  for (const [path, entry] of Object.entries(lock.packages)) {
    if (!("integrity" in entry) || ("optional" in entry && path !== BUN)) continue;
    const name = path.replace(/.*node_modules\//, "");
    const hex = Buffer.from(entry.integrity.replace("sha512-", ""), "base64").toString("hex");
    const cached = join(cache, "_cacache/content-v2/sha512", hex.slice(0, 2), hex.slice(2, 4), hex.slice(4));
    if (!existsSync(cached))
      await runOk(["npm", "cache", "add", `${name}@${entry.version}`], { timeoutMs: 300_000 });
    const file = join(into, name, "-", `${name.replace(/.*\//, "")}-${entry.version}.tgz`);
    await mkdir(dirname(file), { recursive: true });
    await copyFile(cached, file);
  }
}

if (import.meta.main) {
  const [into] = process.argv.slice(2);
  if (into === undefined) throw new Error("Name the directory to write.");
  await writeRegistry(into);
}
