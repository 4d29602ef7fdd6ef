import { expect, test } from "bun:test";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { basename, join } from "node:path";
import { Glob } from "bun";
import { projectDir } from "../../lab/paths.ts";
import { findService, SERVICES } from "../../src/services/table.ts";
import { PERMANENT_UNITS, TEMPORARY_UNITS } from "../../src/state/registry/units.ts";

const UNITS = [...PERMANENT_UNITS, ...TEMPORARY_UNITS];
const read = (path: string) => readFileSync(join(projectDir, path), "utf8");

test("the sources that the registry names for the units exist", () => {
  expect(
    UNITS.flatMap(({ sources }) => sources).filter((path) => !existsSync(join(projectDir, path))),
  ).toEqual([]);
});

test.each(
  readdirSync(join(projectDir, "src/services")).filter((name) => !["run.ts", "table.ts"].includes(name)),
)("src/services/%s is named after its unit, and is in the table", (name) => {
  const unit = UNITS.find(({ sources }) => sources.includes(`src/services/${name}`));
  expect(unit?.names.map((one) => one.replace("-VMID", ""))).toContain(
    `tailmox-${basename(name, ".ts")}.service`,
  );
  expect(read("src/services/table.ts")).toContain(`import("./${name}")`);
});

test("every command line that is written out in a unit starts a service", () => {
  const code = [...new Glob("src/**/*.ts").scanSync(projectDir)].map(read).join("\n");
  const lines = [...code.matchAll(/Exec\w+=-?\$\{PROGRAM\} ([a-z -]+)/g)].map(([, line = ""]) => line);
  expect(lines).toContain("takeover --compare");
  expect(lines.filter((line) => !SERVICES[line])).toEqual([]);
});

test.each([
  ["guest list --boot", "guest --boot"],
  ["--verbose takeover --compare", "takeover --compare"],
  ["failover --scheduled=run", "failover --scheduled run"],
  ["config apply --dry-run --updated", "config apply --updated --dry-run"],
])("tailmox %s starts the same service as tailmox %s", (typed, line) => {
  expect(SERVICES[line]).toBeDefined();
  expect(findService(typed.split(" "))).toBe(SERVICES[line]);
});

test.each([
  "guest list",
  "config apply --compare",
  "up --service network",
  "network --uninstall --dry-run",
  "monitor run --help",
])("tailmox %s starts no service", (typed) => expect(findService(typed.split(" "))).toBeUndefined());
