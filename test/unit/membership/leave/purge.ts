/** Plays the commands that `leave` and the package's prerm print, on a simulated node. */

import { expect } from "bun:test";
import { spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { projectDir } from "../../../../lab/paths.ts";
import type { SimNode } from "../../../sim/world.ts";

/** Runs shell code where `lvs` and `zfs list` show the node's volumes. Any other use of them is only noted in `calls`. */
function inShell(node: SimNode, code: string): { stdout: string; calls: string[] } {
  const root = mkdtempSync(join(tmpdir(), "tailmox-purge-"));
  const put = (name: string, lines: readonly string[]) =>
    writeFileSync(join(root, name), lines.map((line) => `${line}\n`).join(""), { mode: 0o755 });
  const datasets = [...node.volumes].filter(([, { lv }]) => !lv);
  const originOf = (origin: unknown) =>
    datasets.flatMap(([name, { snapshots }]) =>
      snapshots.flatMap((one) => (one === origin ? `${name}@${one.name}` : [])),
    )[0] ?? "-";
  try {
    put("calls", []);
    put(
      "lvs.txt",
      [...node.volumes].flatMap(([name, { lv }]) => (lv ? `  ${name}  ` : [])),
    );
    put(
      "datasets.txt",
      datasets.map(([name, { origin }]) => `${name}\t${originOf(origin)}`),
    );
    put(
      "snapshots.txt",
      datasets.flatMap(([name, { snapshots }]) => snapshots.map((one) => `${name}@${one.name}`)),
    );
    put("lvs", ["#!/bin/sh", 'cat "$DPKG_ROOT/lvs.txt"']);
    put("lvremove", ["#!/bin/sh", 'echo lvremove "$@" >>"$DPKG_ROOT/calls"']);
    put("zfs", [
      "#!/bin/sh",
      'case "$*" in',
      '"list -H -o name,origin") cat "$DPKG_ROOT/datasets.txt" ;;',
      '"list -H -t snapshot -o name") cat "$DPKG_ROOT/snapshots.txt" ;;',
      '*) echo zfs "$@" >>"$DPKG_ROOT/calls" ;;',
      "esac",
    ]);
    const env = { DPKG_ROOT: root, PATH: `${root}:/usr/bin:/bin` };
    const { status, stdout, stderr } = spawnSync("sh", ["-c", code, "prerm", "remove"], {
      env,
      encoding: "utf8",
    });
    expect({ status, stderr }).toEqual({ status: 0, stderr: "" });
    return { stdout, calls: readFileSync(join(root, "calls"), "utf8").split("\n").filter(Boolean) };
  } finally {
    rmSync(root, { recursive: true });
  }
}

/** Runs a line of `lvremove` or `zfs` commands as the owner would paste it. */
export async function paste(node: SimNode, line: string): Promise<void> {
  for (const call of inShell(node, line).calls) await node.world.exec(node, node.system, call.split(" "));
}

/** The commands that apt prints when it removes the package from a host on which `undo` has run. */
export function adviceOfPurge(node: SimNode): string[] {
  const { stdout } = inShell(node, readFileSync(join(projectDir, "packaging/prerm"), "utf8"));
  return stdout.match(/(?<= permanently: ).*/g) ?? [];
}
