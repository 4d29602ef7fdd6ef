import { mkdir, writeFile } from "node:fs/promises";
import { runOk } from "../../../scripts/run-ok.ts";
import { ensureRootKey } from "../cluster/ssh.ts";
import { updateNodeFiles } from "../cluster/update-certs.ts";
import { PveError } from "../errors.ts";
import { exists, setContents } from "../node/files.ts";
import { openNode } from "../node/pve-node.ts";
import { isQuorate } from "../node/quorum.ts";

const DONE = "/var/lib/lab-pve/installed";

/**
 * What a host that was installed long ago has on its disk, once at the first boot: the first user, the local storage,
 * root's ssh keys as a link into /etc/pve (docs/dev/facts/proxmox.md#cluster-file-system), certificates and ticket keys.
 */
export async function installerMain(): Promise<number> {
  const node = await openNode();
  if (await exists(node, DONE)) return 0;
  // pmxcfs answers programs later than it shows its files: who gets a new lab may use both at once.
  for (let waited = 0; !((await isQuorate(node)) && (await node.pmxcfs.answers())); waited++) {
    if (waited > 600) throw new PveError("no /etc/pve to install into after 60 s");
    await Bun.sleep(100);
  }
  for (const [path, content, mode] of DEFAULTS) {
    if (!(await exists(node, path))) await setContents(node, path, content, mode);
  }
  const silent = { print: () => undefined, warn: () => undefined };
  await ensureRootKey(node, silent);
  await updateNodeFiles(node, silent, false);
  await mkdir("/var/lib/lab-pve", { recursive: true });
  await writeFile(DONE, "");
  // pmxcfs leaves its changes to the page cache: the first power cut would take all of this.
  await runOk(["sync"], { timeoutMs: 60_000 });
  return 0;
}

const DEFAULTS: readonly (readonly [`/${string}`, string, number])[] = [
  ["/etc/pve/user.cfg", "user:root@pam:1:0:::root@example.invalid::\n", 0o640],
  ["/etc/pve/datacenter.cfg", "keyboard: en-us\n", 0o640],
  ["/etc/pve/storage.cfg", "dir: local\n\tpath /var/lib/vz\n\tcontent iso,vztmpl,backup\n\n", 0o640],
  [
    "/etc/pve/vzdump.cron",
    '# cluster wide vzdump cron schedule\n# Automatically generated file - do not edit\n\nPATH="/usr/sbin:/usr/bin:/sbin:/bin"\n\n',
    0o640,
  ],
];
