import { expect, test } from "bun:test";
import { listReplicas } from "../../../src/replication/list.ts";
import { readStatus } from "../../../src/status/overview.ts";
import { DEFAULT_STORAGES, EMPTY_HOST, runsWithOwnData } from "../../sim/homes.ts";
import { rehearse } from "../failover/backed-up.ts";
import { afterSetup, loseHome } from "./home-story.ts";

/** Both hosts allow only the content types of Proxmox VE 9.3. */
const storages = DEFAULT_STORAGES.replace("rootdir,images", "ct-vol,vm-vol");

const guests = {
  100: `arch: amd64
hostname: dns
memory: 512
meta: ctime=1790000000,rtime=1795000000000,uid=aaaabbbbccccddddeeee
onboot: 1
rootfs: local-lvm:vm-100-disk-0,size=8G
`,
  101: "hostname: web\nonboot: 1\nrootfs: local-lvm:vm-101-disk-0,size=8G\nlxc.future.thing: /srv\n",
  102: "name: mail\nonboot: 1\nscsi0: local-lvm:vm-102-disk-0,size=8G\nteleport0: host=1\n",
};

test("guests with the words of a newer Proxmox are protected, pass their test, and fail over with all their settings", () =>
  afterSetup(
    { storages, guests },
    async (story) => {
      const { sim } = story;
      const rows = await sim.run("pve1", listReplicas);
      expect(rows.map(({ protection }) => protection?.verdict)).toEqual(["starts", "starts", "starts"]);
      expect(rows.map(({ protection }) => protection?.remarks.join())).toEqual([
        "",
        expect.stringContaining("lxc.future.thing"),
        expect.stringContaining("teleport0"),
      ]);
      const { sites } = await sim.run("pve1", (cluster) => readStatus(cluster, 8_000));
      expect(sites?.known[0]?.ifLost?.guests).toMatchObject(Array(3).fill({ verdict: "starts" }));

      const clones: string[] = [];
      sim.interceptors.push((line) => {
        const [, tool, id] = /(qm|pct) start (9999\d+)/.exec(line) ?? [];
        const folder = tool === "qm" ? "qemu-server" : "lxc";
        if (id) clones.push(sim.node("pve2").read(`/etc/pve/nodes/pve2/${folder}/${id}.conf`) ?? "");
        return undefined;
      });
      expect((await sim.run("pve2", rehearse()))?.guests).toMatchObject([
        { ok: true, words: expect.not.stringContaining("not tried") },
        { ok: true, words: expect.stringContaining("unknown to tailmox, and not tried: lxc.future.thing") },
        { ok: true, words: expect.stringContaining("unknown to tailmox, and not tried: teleport0") },
      ]);
      expect(clones).toHaveLength(3);
      expect(clones.join()).not.toMatch(/future|teleport/);

      await loseHome(story);
      expect(story.guests.filter((guest) => !runsWithOwnData(sim.node("pve2"), guest))).toEqual([]);
      expect(sim.node("pve2").read("/etc/pve/nodes/pve2/qemu-server/102.conf")).toContain("teleport0");
    },
    { ...EMPTY_HOST, storages },
  ));
