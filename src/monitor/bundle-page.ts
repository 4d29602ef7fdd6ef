import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

/**
 * Bundles the dashboard's files. It runs as a macro, while tailmox is built or, from source, when page-files.ts is
 * loaded. The dashboard therefore always matches the sources, and there is no generated file.
 */
export function bundlePage(): { name: string; text: string }[] {
  const folder = mkdtempSync(join(tmpdir(), "tailmox-page-"));
  try {
    // Bun.build cannot run inside of a macro.
    const bundler = Bun.spawnSync(
      [
        process.execPath,
        "build",
        "--production",
        `--outdir=${folder}`,
        join(import.meta.dir, "page/index.html"),
      ],
      { cwd: import.meta.dir, stdout: "ignore", stderr: "pipe" },
    );
    if (!bundler.success) throw new Error(`the page cannot be built: ${bundler.stderr.toString()}`);
    return readdirSync(folder)
      .sort()
      .map((name) => ({ name, text: readFileSync(join(folder, name), "utf8") }));
  } finally {
    rmSync(folder, { recursive: true });
  }
}
