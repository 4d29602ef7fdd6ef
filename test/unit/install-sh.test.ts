import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtemp, readFile, rm, symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { writeSums } from "../../scripts/build.ts";
import { makePackage } from "../../scripts/package.ts";
import { sign } from "../../scripts/release.ts";
import { runOk } from "../../scripts/run-ok.ts";
import { type RunResult, run } from "../../src/host/run.ts";
import { CPUS, OLD_CPU } from "./host/cpus.ts";

/** The script's earlier path, which has to keep working. */
const INSTALLER = join(import.meta.dir, "../../packaging/install.sh");
const arch = process.arch === "arm64" ? "arm64" : "amd64";

let folder: string;
let deb: string;
beforeAll(async () => {
  folder = await mkdtemp("/tmp/tailmox-install-");
  await runOk(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "", "-f", join(folder, "key")]);
  await writeFile(join(folder, "program"), "#!/bin/sh\n");
  const executable = join(folder, "program");
  const into = join(folder, "release");
  const version = "0.2.0-dev.20260101000000";
  deb = await makePackage({ arch, executable, version, date: new Date(0), into });
  await sign(await writeSums([deb], into), join(folder, "key"));
}, 300_000);
afterAll(() => rm(folder, { recursive: true }));

interface Installing {
  /** What dpkg-query says of tailmox. */
  readonly has?: string;
  readonly cpuinfo?: string;
  readonly without?: string;
  readonly flags?: readonly string[];
}

/** On a host of its own, where root is who installs, and apt-get only notes what it is told. */
async function install({ has = "", cpuinfo = "", without, flags = [] }: Installing): Promise<RunResult> {
  const bin = await mkdtemp(join(folder, "bin-"));
  const played = { id: "echo 0", "apt-get": `echo "$@" >${folder}/told`, "dpkg-query": `echo "${has}"` };
  for (const [name, script] of Object.entries(played))
    await writeFile(join(bin, name), `#!/bin/sh\n${script}\n`, { mode: 0o755 });
  const real = "chmod cp cat dpkg dpkg-deb grep mktemp rm sed sh sha256sum ssh-keygen tar".split(" ");
  for (const name of real.filter((one) => one !== without))
    await symlink(Bun.which(name) ?? "", join(bin, name));
  await rm(join(folder, "told"), { force: true });
  const key = (await readFile(join(folder, "key.pub"), "utf8")).trim();
  const argv = ["/bin/sh", INSTALLER, join(folder, "release"), ...flags] as const;
  await Bun.write(join(bin, "proc/cpuinfo"), cpuinfo);
  return run(argv, { env: { PATH: bin, DPKG_ROOT: bin, TAILMOX_KEY: key } });
}

const told = () => readFile(join(folder, "told"), "utf8").catch(() => "nothing");

test("install.sh says what is missing where there is no ssh-keygen", async () => {
  const { exitCode, stderr } = await install({ without: "ssh-keygen" });
  expect(stderr).toContain("apt-get install openssh-client. Nothing was changed.");
  expect([exitCode, await told()]).toEqual([1, "nothing"]);
});

test("install.sh replaces the previous release and the development versions of this one", async () => {
  for (const has of ["", "installed 0.1.0", "installed 0.2.0~dev.20251231235959", "config-files 0.3.0"]) {
    expect((await install({ has })).exitCode).toBe(0);
    expect(await told()).toMatch(/ install --yes \S+\/tailmox_0\.2\.0~dev\.20260101000000_\w+\.deb\n$/);
  }
});

test("install.sh downgrades only on request", async () => {
  const has = "installed 0.2.0";
  const refused = await install({ has });
  expect(refused.stderr).toContain("tailmox 0.2.0 is installed, and 0.2.0~dev.20260101000000 is older");
  expect(refused.stderr).toContain(`sh ${INSTALLER} --allow-downgrades ${folder}/release`);
  expect([refused.exitCode, await told()]).toEqual([1, "nothing"]);
  expect((await install({ has, flags: ["--allow-downgrades"] })).exitCode).toBe(0);
  expect(await told()).toContain(" install --yes --allow-downgrades /");
});

test.each(CPUS)("install.sh checks %s before it calls apt", async (_, cpuinfo, lacks) => {
  const { exitCode, stderr } = await install({ cpuinfo });
  expect(/lacks (.*?)\./.exec(stderr)?.[1] ?? "").toBe(lacks);
  expect([exitCode, (await told()) === "nothing"]).toEqual(lacks === "" ? [0, false] : [1, true]);
});

test("dpkg unpacks nothing on kvm64, and names the CPU type to choose", async () => {
  const root = await mkdtemp(join(folder, "root-"));
  await Bun.write(join(root, "proc/cpuinfo"), OLD_CPU);
  await Bun.write(join(root, "var/lib/dpkg/status"), "");
  const flags = [`--root=${root}`, `--log=${root}/log`, "--force-script-chrootless,not-root,bad-path"];
  const { exitCode, stderr } = await run(["dpkg", ...flags, "--unpack", deb]);
  expect(stderr).toContain("qm set VMID --cpu host");
  expect([exitCode, await Bun.file(join(root, "usr/bin/tailmox")).exists()]).toEqual([1, false]);
});
