import { expect, test } from "bun:test";
import { chmod, mkdir, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { run } from "../../../../src/host/run.ts";
import { NEWEST_CONF } from "../../../../src/membership/steps/corosync-drop-in.ts";

/** As Proxmox writes it, with sorted keys. */
function conf(version: number, ids: readonly number[], name = "tailmox"): string {
  const nodes = ids.map(
    (id) => `  node {\n    name: pve${id}\n    nodeid: ${id}\n    ring0_addr: 10.0.0.${id}\n  }\n`,
  );
  return `nodelist {\n${nodes.join("")}}\ntotem {\n  cluster_name: ${name}\n  config_version: ${version}\n}\n`;
}

const ALL = [1, 2, 3];

test("at boot, the newest corosync.conf of all nodes is installed, once", async () => {
  const boot = await bootWith(conf(4, ALL), { pve2: conf(5, ALL), pve3: conf(6, ALL) });
  expect(boot).toEqual({ own: conf(6, ALL), said: "took version 6 from pve3\n" });
});

test("the nodes of a cluster whose only link is link 1 are asked as well", async () => {
  const onLink1 = (version: number) => conf(version, ALL).replaceAll("ring0", "ring1");
  expect((await bootWith(onLink1(4), { pve2: onLink1(5) })).own).toBe(onLink1(5));
});

test("a file is ignored if it is not newer, belongs to another cluster, or does not list this host", async () => {
  const own = conf(4, ALL);
  expect(await bootWith(own, { pve2: conf(4, ALL), pve3: conf(9, ALL, "other") })).toEqual({ own, said: "" });
  const removed = { own, said: "this host was removed from the cluster\n" };
  expect(await bootWith(own, { pve2: conf(5, [2, 3]), pve3: conf(5, [2, 3]) })).toEqual(removed);
});

test("a host that no node accepts any more does not wait", async () => {
  const own = conf(4, ALL);
  expect(await bootWith(own, {})).toEqual({ own, said: "no member lets this host in: was it removed?\n" });
});

test("the script does not wait for nodes whose SSH host key a power failure has lost", async () => {
  const own = conf(4, ALL);
  const unknown =
    "No ED25519 host key is known for pve2 and you have requested strict checking.\nHost key verification failed.";
  const said = "no member's ssh key is known here: starting with version 4\n";
  expect(await bootWith(own, {}, "starting", unknown)).toEqual({ own, said });
});

test("starting corosync after the boot does not wait", async () => {
  const own = conf(4, ALL);
  expect(await bootWith(own, { pve2: conf(5, ALL) }, "running")).toEqual({ own, said: "" });
});

/** pve1 starts corosync; the others answer to ssh with these files. */
async function bootWith(
  own: string,
  others: Readonly<Record<string, string>>,
  state = "starting",
  refusal = "root@pve2: Permission denied (publickey).",
) {
  const dir = await mkdtemp(join(tmpdir(), "newest-conf-"));
  try {
    await mkdir(join(dir, "bin"));
    await writeFile(join(dir, "corosync.conf"), own);
    for (const [name, text] of Object.entries(others)) await writeFile(join(dir, name), text);
    const programs = {
      ssh: `for word; do case "$word" in HostKeyAlias=*) cat "${dir}/\${word#*=}" 2>/dev/null && exit;; esac; done; echo '${refusal}' >&2; exit 255`,
      systemctl: `echo ${state}`,
      uname: "echo pve1",
    };
    for (const [name, text] of Object.entries(programs)) {
      await writeFile(join(dir, "bin", name), `#!/bin/sh\n${text}\n`);
      await chmod(join(dir, "bin", name), 0o755);
    }
    const script = NEWEST_CONF.replace("/etc/corosync/corosync.conf", join(dir, "corosync.conf"))
      .replace("/run/tailmox-newest-conf", join(dir, "run"))
      .replace("/etc/pve/corosync.conf", join(dir, "corosync.conf"))
      .replace("mkdir ", `PATH=${dir}/bin:$PATH; mkdir `);
    const { stdout } = await run(["sh", "-c", script]);
    return { own: await readFile(join(dir, "corosync.conf"), "utf8"), said: stdout };
  } finally {
    await rm(dir, { recursive: true });
  }
}
