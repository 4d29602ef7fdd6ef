import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { type Browser, chromium, type Page } from "playwright-core";
import { inNamespace } from "../../../lab/fabric/in-namespace.ts";
import { UserError } from "../../../src/errors.ts";

export type { Browser, Page };

/**
 * Debian's Chromium, as a user would open the page with; nothing is downloaded. In a network namespace it stands where
 * that host of the lab does.
 */
export async function openBrowser(namespace?: string, args: readonly string[] = []): Promise<Browser> {
  const installed = Bun.which("chromium");
  if (installed === null) {
    throw new UserError("E_LAB_SETUP", "there is no Chromium on this machine", {
      likely: "the lab was set up before its tests needed one",
      fix: "as root: apt-get install chromium",
    });
  }
  const folder = await mkdtemp("/tmp/tailmox-browser-");
  try {
    let executablePath = installed;
    if (namespace !== undefined) {
      executablePath = join(folder, "chromium");
      const argv = inNamespace(namespace, [installed]).join(" ");
      await writeFile(executablePath, `#!/bin/sh\nexec ${argv} "$@"\n`, { mode: 0o755 });
    }
    // Chromium's own sandbox does not start as root.
    return await chromium.launch({ executablePath, args: ["--no-sandbox", ...args], timeout: 120_000 });
  } finally {
    await rm(folder, { recursive: true });
  }
}
