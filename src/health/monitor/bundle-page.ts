import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

/**
 * The files of the page, bundled. Runs as a macro: while tailmox is built, or, when it runs from source, when
 * page-files.ts is loaded. So the page is always that of the sources, and no generated file lies about.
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
