/* The real programs as a `Subject`. It calls the API as the web interface does, which also saves a Perl start per command. */

import { z } from "zod";
import { hostExec } from "../../lab/machines/exec.ts";
import { poll } from "../../src/host/run.ts";
import { containerRoot } from "../scenarios/failovers.ts";
import type { Fixture } from "../scenarios/fixture.ts";
import { until } from "../scenarios/lan-site.ts";
import { BOTH } from "../scenarios/replicas.ts";
import type { Subject } from "./compare.ts";

/**
 * While /root/slow exists, a task waits before each change to a configuration or a volume, for longer than our services
 * take to look. The stories run side by side on a slow pool, so they may wait for each other at its lock for longer than usual.
 */
const SLOW_TASKS = String.raw`cd /usr/share/perl5/PVE
  changes='write_config|destroy_config|vdisk_(alloc|free|clone|create_base)|rename_volume|volume_snapshot_rollback'
  sed -i -E "s,^sub ($changes) \{$,& sleep 3 if \$0 =~ /^task / and -e '/root/slow';," AbstractConfig.pm Storage.pm
  sed -i 's/^sub cluster_lock_storage {$/& splice @_, 3, 1, 120;/' Storage/Plugin.pm
  test "$(cat AbstractConfig.pm Storage.pm | grep -c /root/slow)" = 9 && systemctl restart pvedaemon`;

/** QEMU cannot reach the data in the lab's pools, so the copy of a VM's disk only takes time, and stays empty. */
const NO_COPIES = String.raw`mv /usr/bin/qemu-img /usr/lib/qemu-img
  printf '#!/bin/sh\n[ "$1" != convert ] || exec sleep 3\nexec /usr/lib/qemu-img "$@"\n' >/usr/bin/qemu-img
  chmod +x /usr/bin/qemu-img`;

/** The lab has neither LVM nor a file server, so directories play those storages. */
const STORAGES = `
dir: local-lvm\n\tpath /srv/local\n\tcontent images

dir: shared\n\tpath /srv/shared\n\tcontent images\n\tshared 1

dir: vault\n\tpath /srv/vault\n\tcontent backup
`;

export async function prepareHosts({ sh }: Fixture): Promise<void> {
  await sh(
    "pve1",
    `echo '${STORAGES}' >>/etc/pve/storage.cfg; mkdir -p /var/lib/vz/template/cache
    ${containerRoot("/root/template")}; tar -czf /var/lib/vz/template/cache/small.tar.gz .`,
  );
  await Promise.all(BOTH.map((host) => sh(host, `${NO_COPIES} && ${SLOW_TASKS}`)));
}

type Request = readonly [method: string, path: string, parameters?: Record<string, string>];

/** Returns undefined for a command that has no API call. */
function requestOf(node: string, [tool = "", ...operands]: readonly string[]): Request | undefined {
  const [verb = "", id = "", first = "", second = ""] = operands;
  if (tool === "vzdump") return ["POST", `/nodes/${node}/vzdump`, { vmid: verb }];
  if (tool === "qmrestore") return ["POST", `/nodes/${node}/qemu`, { archive: verb, vmid: id }];
  const isVm = tool === "qm";
  const guests = `/nodes/${node}/${isVm ? "qemu" : "lxc"}`;
  const [guest, job] = [`${guests}/${id}`, `/cluster/replication/${id}`];
  const requests: Record<string, Request> = {
    create: ["POST", guests, { vmid: id, ostemplate: first }],
    restore: ["POST", guests, { vmid: id, ostemplate: first, restore: "1" }],
    set: [isVm ? "POST" : "PUT", `${guest}/config`],
    resize: ["PUT", `${guest}/resize`, { disk: first, size: second }],
    "move-disk": ["POST", `${guest}/move_disk`, { disk: first, storage: second }],
    "move-volume": ["POST", `${guest}/move_volume`, { volume: first, storage: second }],
    snapshot: ["POST", `${guest}/snapshot`, { snapname: first }],
    rollback: ["POST", `${guest}/snapshot/${first}/rollback`],
    delsnapshot: ["DELETE", `${guest}/snapshot/${first}`],
    // For a container, the API does not say which task it has started.
    ...(isVm && { template: ["POST", `${guest}/template`] }),
    clone: ["POST", `${guest}/clone`, { newid: first }],
    migrate: ["POST", `${guest}/migrate`, { target: first }],
    destroy: ["DELETE", guest],
    "create-local-job": ["POST", "/cluster/replication", { id, target: first, type: "local" }],
    delete: ["DELETE", job],
    update: ["PUT", job],
    disable: ["PUT", job, { disable: "1" }],
    enable: ["PUT", job, { delete: "disable" }],
    "schedule-now": ["POST", `/nodes/${node}/replication/${id}/schedule_now`],
  };
  return /^(?:start|stop|shutdown|reboot|reset|suspend|resume)$/.test(verb)
    ? ["POST", `${guest}/status/${verb}`]
    : requests[verb];
}

const ANSWER = z.object({ success: z.coerce.boolean(), data: z.unknown().optional() });
const TICKET = z.object({ ticket: z.string(), CSRFPreventionToken: z.string() });

export async function subjectIn(lab: Fixture): Promise<Subject> {
  const exec = async (node: string, [program = "", ...args]: readonly string[]) => {
    const result = await hostExec(lab.plan, lab.host(node), [program, ...args], { timeoutMs: 300_000 });
    if (result.exitCode !== 0) throw new Error(result.stdout + result.stderr);
    return result.stdout;
  };
  const call = async (
    node: string,
    [method, path, parameters = {}]: Request,
    headers: readonly string[] = [],
  ) => {
    const fields = Object.entries(parameters).flatMap(([key, value]) =>
      value ? ["--data-urlencode", `${key}=${value}`] : [],
    );
    const flags = [method === "DELETE" ? "-sSkG" : "-sSk", "-X", method, ...headers, ...fields];
    const text = await exec(node, ["curl", ...flags, `https://127.0.0.1:8006/api2/extjs${path}`]);
    const { success, data } = ANSWER.parse(JSON.parse(text));
    if (!success) throw new Error(text);
    return data;
  };
  const untilEnded = async (node: string, upid: string) => {
    const log = await poll(600_000, 1_000, async () => {
      const text = await exec(node, ["cat", `/var/log/pve/tasks/${upid.split(":")[4]?.at(-1)}/${upid}`]);
      return /^TASK /m.test(text) ? text : undefined;
    });
    if (!log?.includes("TASK OK")) throw new Error(log ?? `${upid} does not end`);
    return log;
  };
  const login = { username: "root@pam", password: lab.host("pve1").password };
  const { ticket, CSRFPreventionToken } = TICKET.parse(await call("pve1", ["POST", "/access/ticket", login]));
  const headers = ["-b", `PVEAuthCookie=${ticket}`, "-H", `CSRFPreventionToken: ${CSRFPreventionToken}`];

  return {
    async run(node, argv) {
      const isOption = (word: string | undefined) => word?.startsWith("--");
      const request = requestOf(
        node,
        argv.filter((word, at) => !isOption(word) && !isOption(argv[at - 1])),
      );
      if (!request) return exec(node, argv);
      const options = argv.flatMap((word, at) => (isOption(word) ? [[word.slice(2), argv[at + 1]]] : []));
      const data = await call(
        node,
        [request[0], request[1], { ...request[2], ...Object.fromEntries(options) }],
        headers,
      );
      // The scheduler removes the job later, and give-way.pl learns of that within a few seconds.
      if (argv[1] === "delete") {
        await until(lab, node, `! grep -x 'local: ${argv[2]}' /etc/pve/replication.cfg`);
        await Bun.sleep(10_000);
      }
      return typeof data === "string" && data.startsWith("UPID:") ? untilEnded(node, data) : "";
    },
    async guest(id) {
      const script = `path=$(ls /etc/pve/nodes/*/*/${id}.conf) || exit 0
        echo "$path"; pgrep -cf -- '[-]id ${id} |[l]xc-start .*-n ${id}$'; cat "$path"`;
      const [path = "", processes, ...lines] = (await lab.sh("pve1", script)).split("\n");
      const node = path.split("/")[4];
      return node === undefined ? undefined : { node, text: lines.join("\n"), isRunning: processes !== "0" };
    },
    archiveOf: async (id) =>
      `vault:backup/${(await lab.sh("pve1", `cd /srv/vault/dump; ls *-${id}-*.zst`)).trim()}`,
    async write(node, dataset, text) {
      await lab.sh(
        node,
        `${mounting(dataset)} printf %-16s ${text} | zfs-exec dd of=${fileOf(dataset)} conv=notrunc,fsync`,
      );
    },
    // A new volume has no such file.
    read: (node, dataset) =>
      lab.sh(node, `${mounting(dataset)} zfs-exec head -c 16 ${fileOf(dataset)} </dev/null | tr -dc a-z`),
  };
}

const isSubvolume = (dataset: string) => /\/(?:sub|base)vol-/.test(dataset);

/** A rollback leaves a container's volume unmounted. */
const mounting = (dataset: string) => (isSubvolume(dataset) ? `zfs mount ${dataset} 2>/dev/null;` : "");

/** Where a volume's data is in the lab's ZFS kernel. */
export function fileOf(dataset: string): string {
  return isSubvolume(dataset) ? `/${dataset}/written` : `/dev/zvol/${dataset}`;
}
