import { describe, expect, test } from "bun:test";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Glob } from "bun";
import { projectDir } from "../../lab/paths.ts";
import { hostChanges } from "../../scripts/host-changes.ts";
import { runOk } from "../../scripts/run-ok.ts";
import { PARTS } from "../../src/settings/parts.ts";
import { FILES } from "../../src/state/registry/registry.ts";
import { PERMANENT_UNITS, TEMPORARY_UNITS } from "../../src/state/registry/units.ts";
import { type Features, formatNeed, type Need, needsOf } from "../../src/tailnet/policy/needs.ts";

const read = (file: string) => readFile(join(projectDir, file), "utf8");

describe("docs/howto/links.md", async () => {
  const page = await read("docs/howto/links.md");
  const everything: Features = {
    tag: "tag:tailmox",
    admins: ["autogroup:admin"],
    sshAdmins: ["autogroup:admin"],
    migration: true,
    console: true,
    qdevice: "100.64.0.9",
    service: "svc:tailmox",
    guests: { subnets: ["192.168.1.0/24"], users: ["autogroup:member"] },
  };
  const sides = {
    members: "nodes",
    admins: "administrators",
    qdevice: "QDevice host",
    service: "Service",
    users: "users",
    guests: "guests' subnets",
  };
  const nameOf = (need: Need) => `${formatNeed(need).toUpperCase()}, ${sides[need.from]}, ${sides[need.to]}`;
  const rows = tableRows(page, "Inside the tailnet");
  const listed = (purpose: string) =>
    rows.flatMap((row) => (row[3]?.includes(purpose) ? [row.slice(0, 3).join(", ")] : [])).sort();

  test("lists exactly the ports of the printed policy", () => {
    expect(listed("")).toEqual(needsOf(everything).map(nameOf).sort());
  });

  test("calls exactly those ports required without which no cluster forms", () => {
    const essential = needsOf(everything).filter((need) => need.essential);
    expect(listed("Required")).toEqual(essential.map(nameOf).sort());
  });

  test.each([
    ["--no-web", { admins: [] }],
    ["--no-console", { console: false }],
    ["--no-migration", { migration: false }],
  ] as const)("says which ports %s leaves out", (flag, without) => {
    const remaining = needsOf({ ...everything, ...without }).map(nameOf);
    const dropped = needsOf(everything).filter((need) => !remaining.includes(nameOf(need)));
    expect(listed(flag)).toEqual(dropped.map(nameOf).sort());
  });

  test("lets only Tailscale's own port be forwarded on a router", () => {
    const all = [...tableRows(page, "On the router"), ...rows];
    const forwarded = all.filter((row) => !["No", "Never"].includes(row.at(-1) ?? ""));
    expect(forwarded.map(([port]) => port)).toEqual(["UDP 41641"]);
  });
});

describe("docs/reference/host-changes.md", async () => {
  const page = await read("docs/reference/host-changes.md");
  const files = [...new Glob("src/**/*.{ts,sh,pl}").scanSync(projectDir)];
  const texts = await Promise.all(files.map(read));
  const sources = texts.filter(
    (_, index) => !/state\/(?:registry|cluster-files|units)\.ts$/.test(files[index] ?? ""),
  );
  const code = sources.join("\n").replace(/^\s*(?:\/?\*|\/\/|#).*$/gm, "");

  /** Names of units, files, snapshots and interfaces, up to a placeholder or the end of the stem. */
  const NAME = /\btailmox(?:-[a-z]+)+(?:\.(?:service|socket|timer|path|json))?/g;
  const PATH = /\/(?:etc|var|run|mnt)\/[\w./-]*tailmox(?:[\w./-]*\w)?/g;
  /** Release files, a flag, temporary files of the build and of `support`, and the testbed's default names. */
  const NOT_ON_HOSTS = ["tailmox-linux", "tailmox-only", "tailmox-page", "tailmox-support", "tailmox-test"];
  /** Parent directories, units, and files that are deleted at once. */
  const UNDECLARED =
    /^\/(?:etc|var\/lib)\/tailmox$|\.service$|^\/etc\/pve\/tailmox-(?:verify|write|quorum)$|^\/var\/tmp\/|^\/mnt\//;

  test("names everything that the code calls tailmox-NAME", () => {
    const names = matches(code, NAME).filter((name) => !NOT_ON_HOSTS.includes(name));
    expect(names).toContain("tailmox-protect.service");
    expect(names.filter((name) => !page.includes(name))).toEqual([]);
  });

  test("has the tables that the registry gives (npm run docs writes them)", () => {
    expect(page).toBe(hostChanges());
  });

  test("the registry declares every unit that the code names", () => {
    const declared = [...PERMANENT_UNITS, ...TEMPORARY_UNITS].flatMap(({ names }) => names);
    const units = matches(code, NAME).filter((name) => /\.(?:service|socket|timer|path)$/.test(name));
    expect(units).toContain("tailmox-protect.service");
    expect(units.filter((unit) => !declared.includes(unit))).toEqual([]);
  });

  test("the registry declares every path of tailmox's own that the code uses", () => {
    const declared = FILES.flatMap(({ names }) => names).map((name) => name.replace(/\/[A-Z]+.*|\.\*$/, ""));
    const isDeclared = (path: string) => declared.some((name) => `${path}/`.startsWith(`${name}/`));
    const paths = matches(code, PATH).filter((path) => !UNDECLARED.test(path));
    expect(paths).toContain("/etc/pve/tailmox-lan.json");
    expect(paths.filter((path) => !isDeclared(path))).toEqual([]);
  });

  test("every state file is defined in src/state/records, and is in the registry", async () => {
    const defining = files.filter((_, index) => /^\s+records: ["`]/m.test(texts[index] ?? ""));
    expect(defining.filter((file) => !file.startsWith("src/state/records/"))).toEqual([]);
    expect(FILES.filter(({ state }) => state).length).toBe(code.match(/^\s+records: ["`]/gm)?.length ?? 0);
  });

  test("names no unit or file that the code does not have", () => {
    // The code often adds the directory, a suffix or an ID separately.
    const stems = [...matches(page, NAME), ...matches(page, PATH)].map((name) =>
      name
        .replace(/[/-][A-Z]+\b.*$/, "")
        .replace(/\.(?:service|timer|tailmox)$/, "")
        .replace(/^.*\//, ""),
    );
    expect(stems).toContain("tailmox-house");
    expect(stems.filter((stem) => !code.includes(stem))).toEqual([]);
  });
});

test("every permanent unit and script names the part that updates it", () => {
  const scripts = FILES.filter(({ names }) =>
    names.some((name) => /\.(?:sh|pl)$|^\/etc\/systemd\//.test(name)),
  );
  const named = [...FILES, ...TEMPORARY_UNITS].filter(({ part }) => part !== undefined);
  const orphans = [...PERMANENT_UNITS, ...scripts, ...named].filter(
    ({ part }) => !PARTS.some(({ id }) => id === part),
  );
  expect(orphans.flatMap(({ names }) => names)).toEqual([]);
});

test("packaging/postrm deletes exactly the files that the registry gives to apt purge", async () => {
  const root = await mkdtemp(join(tmpdir(), "postrm-"));
  try {
    const declared = FILES.flatMap(({ names }) => names);
    // A directory is represented by the declared files in it.
    const paths = declared.filter((path) => !declared.some((other) => other.startsWith(`${path}/`)));
    for (const path of paths) await Bun.write(join(root, path), "");
    for (const action of ["remove", "purge"])
      await runOk(["sh", join(projectDir, "packaging/postrm"), action], { env: { DPKG_ROOT: root } });
    const exists = await Promise.all(paths.map((path) => Bun.file(join(root, path)).exists()));
    const purged = FILES.filter(({ apt }) => apt === "purge").flatMap(({ names }) => names);
    expect(paths.filter((_, index) => !exists[index])).toEqual(purged);
  } finally {
    await rm(root, { recursive: true });
  }
});

function matches(text: string, pattern: RegExp): string[] {
  return [...new Set(text.match(pattern))];
}

/** The cells of the table under a heading, without its header. */
function tableRows(page: string, heading: string): string[][] {
  const section = page.split(/^#{2,} /m).find((text) => text.startsWith(`${heading}\n`)) ?? "";
  const lines = section.split("\n").filter((line) => line.startsWith("|"));
  return lines.slice(2).map((line) => line.slice(2, -2).split(" | "));
}

test("the table of unattended actions has exactly the units of the registry", async () => {
  const page = await Bun.file(join(projectDir, "docs/reference/unattended.md")).text();
  const listed = page.split("\n").flatMap((row) => row.split(" | ")[2]?.match(/tailmox-[\w.-]+/g) ?? []);
  expect(new Set(listed)).toEqual(
    new Set([...PERMANENT_UNITS, ...TEMPORARY_UNITS].flatMap(({ names }) => names)),
  );
});
