import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { Glob } from "bun";
import { projectDir } from "../../lab/paths.ts";

/** Something that tailmox does in one place, so that the simulator and the safety checks there cover every use. */
interface Rule {
  readonly what: string;
  readonly pattern: RegExp;
  /** The files and directories below src/ that implement it. */
  readonly home: readonly string[];
  /** Other files that may match, each with the reason. */
  readonly except?: Readonly<Record<string, string>>;
}

const RULES: readonly Rule[] = [
  {
    what: "commands for Proxmox's programs, ZFS and corosync",
    pattern:
      /\[\s*"(zfs|zpool|qm|pct|pvesr|ha-manager|pvecm|pvesh|corosync-(cmapctl|cfgtool|quorumtool|cpgtool|keygen))"(?!, "(qm|pct)")\s*[,\]]|\bpveshGet\(/,
    home: ["pve/"],
    except: {
      "host/read-only.ts": "It lists which of these commands a dry run may execute.",
      "testbed/": "It creates and controls VMs of its own, which no other feature does.",
    },
  },
  { what: "systemd-run", pattern: /"systemd-run"/, home: ["host/transient.ts"] },
  { what: "daemon-reload", pattern: /"daemon-reload"/, home: ["host/unit.ts"] },
  {
    what: "reading the time and sleeping",
    pattern: /\b(Date\.now|performance\.now|Bun\.sleep\w*)\b|new Date\(\)/,
    home: ["host/clock.ts"],
    except: { "health/monitor/page/": "It runs in the browser." },
  },
  { what: "opening SSH connections", pattern: /\bsshTransport\b/, home: ["host/ssh.ts", "host/local.ts"] },
];

const sources = [...new Glob("**/*.{ts,tsx}").scanSync(join(projectDir, "src"))].sort().map((file) => ({
  file,
  code: readFileSync(join(projectDir, "src", file), "utf8").replace(/^\s*(\/\/|\/?\*).*/gm, ""),
}));

test.each(RULES.map((rule) => [rule.what, rule] as const))("there is one place for %s", (_, rule) => {
  const allowed = [...rule.home, ...Object.keys(rule.except ?? {})];
  const users = sources.filter(({ code }) => rule.pattern.test(code)).map(({ file }) => file);
  expect(users.filter((file) => !allowed.some((path) => file.startsWith(path)))).toEqual([]);
  // An exception that is no longer needed must go, and a home without a match means that the pattern is outdated.
  expect(allowed.filter((path) => !users.some((file) => file.startsWith(path)))).toEqual([]);
});
