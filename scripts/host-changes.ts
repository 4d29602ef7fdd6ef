import { readFileSync } from "node:fs";
import { join } from "node:path";
import { isClusterWide } from "../src/host/state-file.ts";
import type { Installed } from "../src/state/registry/installed.ts";
import { FILES } from "../src/state/registry/registry.ts";
import { THIN_OBJECTS } from "../src/state/registry/thin.ts";
import { PERMANENT_UNITS, TEMPORARY_UNITS } from "../src/state/registry/units.ts";
import { ZFS_OBJECTS } from "../src/state/registry/zfs.ts";

/** docs/reference/host-changes.md, with its tables of units, files and ZFS objects written again from the registry. */
export function hostChanges(): string {
  const isShared = ({ names }: Installed) => names.some((path) => isClusterWide({ path }));
  const tables: Readonly<Record<string, readonly string[][]>> = {
    "Permanent systemd units": PERMANENT_UNITS.map(cellsOf),
    "Temporary systemd units": TEMPORARY_UNITS.map((entry) => cellsOf(entry).slice(0, -1)),
    "Files in /etc/pve": FILES.filter(isShared).map(cellsOf),
    "tailmox's own files": FILES.filter((entry) => !isShared(entry)).map(cellsOf),
    "ZFS objects": ZFS_OBJECTS.map(cellsOf),
    "LVM-thin volumes": THIN_OBJECTS.map(cellsOf),
  };
  return readFileSync(join(import.meta.dir, "../docs/reference/host-changes.md"), "utf8")
    .split(/^(?=## )/m)
    .map((section) => {
      const rows = tables[section.slice(3, section.indexOf("\n"))];
      const text = rows?.map((cells) => `| ${cells.join(" | ")} |\n`).join("");
      return text === undefined ? section : section.replace(/(?<=---\|\n)(?:\|.*\n)+/, () => text);
    })
    .join("");
}

function cellsOf({ names, purpose, createdBy, removedBy, leave, undo, apt }: Installed): string[] {
  const removers = [removedBy, leave && "`leave`", undo && "`undo`", apt && `\`apt ${apt} tailmox\``].filter(
    Boolean,
  );
  return [
    names.map((name) => `\`${name}\``).join(", "),
    purpose,
    createdBy,
    removers.join("; ") || "You, by hand",
  ];
}
