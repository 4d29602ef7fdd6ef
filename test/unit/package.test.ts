import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { mkdir, mkdtemp, readdir, readFile, rm, symlink, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { bashCompletion, zshCompletion } from "../../scripts/completion.ts";
import { manPage } from "../../scripts/docs.ts";
import { makePackage } from "../../scripts/package.ts";
import { runOk } from "../../scripts/run-ok.ts";
import { run } from "../../src/host/run.ts";

/** Set-up installs these (lab/setup/debian-packages.ts). */
const without = (program: string) => !Bun.which(program);

let folder: string;
beforeAll(async () => {
  folder = await mkdtemp("/tmp/tailmox-package-");
});
afterAll(() => rm(folder, { recursive: true }));

describe("the Debian package", () => {
  const date = new Date("2026-01-01T00:00:00Z");
  const make = async (into: string) => {
    // Quick to pack; test/scenarios/package.test.ts has the real one.
    await writeFile(join(folder, "program"), "#!/bin/sh\n");
    const executable = join(folder, "program");
    const version = "0.2.0-dev.20260101000000";
    return makePackage({ arch: "amd64", executable, version, date, into: join(folder, into) });
  };

  test("is the same bytes when it is made twice", async () => {
    const paths = [await make("one"), await make("two")];
    const [one, two] = await Promise.all(paths.map((path) => readFile(path)));
    expect(one?.equals(two ?? Buffer.of())).toBe(true);
  });

  test.skipIf(without("lintian"))(
    "has no problem that lintian reports",
    async () => {
      const argv = ["lintian", "--tag-display-limit=0", await make("checked")] as const;
      const { stdout } = await run(argv, { timeoutMs: 200_000 });
      expect(stdout.split("\n").filter((line) => /^[EW]:/.test(line))).toEqual([]);
    },
    240_000,
  );
});

describe("apt purge", () => {
  const LAN_FALLBACK = [
    "etc/systemd/system/tailmox-house.service",
    "etc/tailmox/house",
    "var/lib/tailmox/house.sh",
  ];
  const LOGS = ["var/log/tailmox.log", "var/log/tailmox.log.1"];
  const MONITOR = [
    "etc/tailmox/monitor-heartbeat",
    "etc/tailmox/monitor-webhooks",
    "var/lib/private/tailmox-monitor/history.sqlite",
  ];

  /** The files that are left of these. */
  async function purge(files: readonly string[]): Promise<string[]> {
    const root = await mkdtemp(join(folder, "root-"));
    for (const file of files) {
      await mkdir(dirname(join(root, file)), { recursive: true });
      await writeFile(join(root, file), "");
    }
    const postrm = join(import.meta.dir, "../../packaging/postrm");
    for (const action of ["remove", "purge"])
      await runOk(["sh", postrm, action], { env: { DPKG_ROOT: root } });
    const left = await readdir(root, { recursive: true });
    return files.filter((file) => left.includes(file));
  }

  test("keeps the LAN fallback and the log, and deletes the monitor's secrets and history", async () => {
    expect(await purge([...LAN_FALLBACK, ...LOGS, ...MONITOR])).toEqual([...LAN_FALLBACK, ...LOGS]);
  });

  test("keeps the files of a monitor that is still installed", async () => {
    const files = ["etc/systemd/system/tailmox-monitor.service", ...MONITOR];
    expect(await purge(files)).toEqual(files);
  });
});

test.each([
  ["etc/pve/local/lxc/104.conf", "the offsite guest 104"],
  ["sys/class/net/tmx1/brif/fwpr104p0", "an isolated bridge by fwpr104p0"],
])("the package is not removed while %s shows an offsite guest", async (evidence, reason) => {
  const root = await mkdtemp(join(folder, "root-"));
  await Bun.write(join(root, "etc/systemd/system/tailmox-network.service"), "");
  await Bun.write(join(root, evidence), "net0: name=eth0,bridge=tmx1\n");
  const prerm = join(import.meta.dir, "../../packaging/prerm");
  const { exitCode, stderr } = await run(["sh", prerm, "remove"], { env: { DPKG_ROOT: root } });
  expect([exitCode, stderr]).toEqual([1, expect.stringContaining(reason)]);
});

test.each([
  ["a job", "\ttarget pve1\n", "true", "tailmox replicate --remove"],
  ["an unreadable pool", "", "false", "it is not known"],
  [
    "a growing snapshot",
    "",
    "printf '  pve/%s\\n' tmx_vm-1-disk-0_sync-1 tmx_vm-2-disk-0_sync-1 vm-1-disk-0",
    "lvremove pve/tmx_vm-1-disk-0_sync-1\n",
  ],
  ["only a replica", "\ttarget pve10\n", "echo '  pve/tmx_vm-2-disk-0_sync-1'", ""],
])(
  "the watch over thin pools goes with the package, unless it is needed: %s",
  async (_, jobs, lvs, refusal) => {
    const root = await mkdtemp(join(folder, "root-"));
    const unit = join(root, "etc/systemd/system/tailmox-thin.service");
    await Bun.write(unit, "");
    await Bun.write(join(root, "etc/pve/tailmox-replication.cfg"), jobs);
    await symlink("nodes/pve1", join(root, "etc/pve/local"));
    for (const [name, text] of Object.entries({ lvs, systemctl: "", tailmox: "", zfs: "" }))
      await writeFile(join(root, name), `#!/bin/sh\n${text}\n`, { mode: 0o755 });
    const env = { DPKG_ROOT: root, PATH: `${root}:/usr/bin:/bin` };
    const { exitCode, stderr } = await run(["sh", join(import.meta.dir, "../../packaging/prerm"), "remove"], {
      env,
    });
    expect(stderr).toContain(refusal);
    expect([exitCode, await Bun.file(unit).exists()]).toEqual(refusal ? [1, true] : [0, false]);
  },
);

test("the man page says that background services do not write to tailmox.log", () => {
  expect(manPage("1.2.3", new Date())).toMatch(
    /tailmox\.log\\fR\n.*Background services log to the systemd journal/,
  );
});

test.skipIf(without("man"))("the man page has no mistake, and fits on 80 columns", async () => {
  const path = join(folder, "tailmox.1");
  await writeFile(path, manPage("1.2.3", new Date()));
  const { stdout, stderr } = await run(["man", "--warnings", "--local-file", path], {
    env: { MANWIDTH: "80", LC_ALL: "C.UTF-8" },
  });
  expect(stderr).toBe("");
  expect(stdout).toContain("tailmox forecast");
  // Examples are as long as in the help, and stand a little further in.
  expect(stdout.split("\n").filter((line) => line.length > 90)).toEqual([]);
});

const OFFERED: readonly (readonly [typed: string, completed: string])[] = [
  ["fore", "forecast"],
  ["up --web c", "cert"],
  ["tailnet policy print --for he", "headscale"],
  ["help tr", "troubleshooting"],
  ["failover --accept-risk n", "node-is-off"],
  ["doctor --fi", "--fix"],
  ["--dry", "--dry-run"],
];

test("bash completes commands, flags, values and topics", async () => {
  await writeFile(join(folder, "bash"), bashCompletion());
  const script = `source "$1"; shift; COMP_WORDS=(tailmox "$@"); COMP_CWORD=$#; _tailmox; echo "\${COMPREPLY[*]}"`;
  for (const [typed, completed] of OFFERED) {
    const stdout = await runOk(["bash", "-c", script, "bash", join(folder, "bash"), ...typed.split(" ")]);
    expect(stdout).toBe(`${completed}\n`);
  }
});

test.skipIf(without("zsh"))("zsh completes them, too, typed into a terminal", async () => {
  await writeFile(join(folder, "_tailmox"), zshCompletion());
  const typing = OFFERED.map(
    ([typed, completed]) => `zpty -w -n z $'tailmox ${typed}\\t'; zpty -r z out '*${completed}*'
zpty -w -n z $'\\x15'`,
  );
  // Reads until what is wanted has come; what never comes ends with the time.
  const script = `zmodload zsh/zpty; zpty z zsh -f -i
zpty -w z 'PS1=; fpath=(${folder} $fpath); autoload -U compinit; compinit -u -D; echo REA""DY'
zpty -r z out '*READY*'
${typing.join("\n")}
echo all`;
  expect((await run(["zsh", "-f", "-c", script], { timeoutMs: 150_000 })).stdout).toBe("all\n");
});
