import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { describeLab } from "../lab-only.ts";
import { untilSaved } from "../scenarios/failovers.ts";
import { BOTH, untilQuorate } from "../scenarios/replicas.ts";
import { SmallPools } from "./small-pools.ts";

const DAYS = 30;
const POINTS = /_auto-/;
const SAVED = /kept-100/;

/** Each test continues where the one before ended. */
describeLab("a VM in real thin pools that are 70 % full", () => {
  let pools: SmallPools;

  const finding = async (id: string) => (await pools.findings("pve1")).find((one) => one.id === id);
  const peaks = async () => Promise.all(BOTH.map(async (host) => (await pools.fill(host)).peak));

  beforeAll(async () => {
    pools = await SmallPools.start("real-thin-space");
    await pools.join();
    await pools.protect(DAYS + 1);
  });
  afterAll(() => pools.lab.close());

  test("it rewrites 2 % a day for a month, and no sync is missed", async () => {
    for (let day = 1; day <= DAYS; day++) {
      await pools.overwrite("pve1", 0.02);
      const error = await pools.nextDay();
      const [replica] = await pools.digests("pve2", /_sync-/);
      const points = (await pools.volumes("pve2", POINTS)).length;
      console.log(`day ${day}: ${points} points, ${JSON.stringify(await pools.fill("pve2"))}`);
      expect({ day, error, replica }).toEqual({ day, error: "", replica: await pools.digestOfDisk("pve1") });
    }

    expect(Math.max(...(await peaks()))).toBeWithin(0.8, 0.9);
    expect((await pools.volumes("pve2", POINTS)).length).toBeGreaterThan(4);
    expect(await pools.sh("pve1", "cat /root/told")).not.toMatch(/pool|replica|restore point/);
  });

  test("home silently changes a block, and the owner goes back to the other site's copy", async () => {
    const good = await pools.digestOfDisk("pve1");
    const points = await pools.digests("pve2", POINTS);
    await pools.damage("pve1", 40);
    await pools.tailmox("pve1", "config set test-failover 03:00");

    await pools.nextDay();
    await pools.untilTested("pve2");
    await pools.tailmox("pve1", "config unset test-failover");
    await pools.until("pve2", "lvs -o name | grep -q kept-100");

    await pools.until("pve1", "grep -q 'had different data' /root/told");
    expect(await pools.digests("pve2", SAVED)).toEqual([good]);
    expect(await pools.digests("pve2", POINTS)).toEqual(expect.arrayContaining(points.slice(-3)));
    const [, , goBack] = (await finding("copies-differ"))?.fix.match(/(?<=tailmox )restore [^.;]+/g) ?? [];
    const output = await pools.tailmox("pve1", `${goBack}`);
    expect(await pools.digestOfDisk("pve1")).toBe(good);
    expect(await finding("copies-differ")).toBeUndefined();
    await pools.tailmox("pve1", `${/restore 100 \S+ --delete/.exec(output)?.[0]}`);
    for (const host of BOTH) expect(await pools.volumes(host, SAVED)).toEqual([]);
  });

  test("it rewrites 28 % while it is failed over, and the failback does not fill home", async () => {
    const { lab } = pools;
    await pools.addFile("pve1", "unreplicated.txt", new Date());
    await crashHost(lab.plan, lab.host("pve1"));
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });
    await pools.tailmox("pve2", "failover pve1 --accept-risk node-is-off alive");
    await pools.overwrite("pve2", 0.28);
    const data = await pools.digestOfDisk("pve2");
    await bootHost(lab.plan, lab.host("pve1"));
    await pools.sample("pve1");
    await untilQuorate(lab);
    expect(await untilSaved(lab)).toHaveLength(1);

    await pools.tailmox("pve2", "failback");

    expect(await pools.digestOfDisk("pve1")).toBe(data);
    expect((await pools.fill("pve1")).peak).toBeLessThan(0.945);
  });

  test("the saved data has grown, and the advice keeps its new file and frees the space", async () => {
    await pools.nextDay();
    const before = await pools.fill("pve1");
    const advice = /tailmox (restore .*--keep-files \S+)/.exec(
      (await finding("saved-data-costly"))?.fix ?? "",
    );

    await pools.tailmox("pve1", `${advice?.[1]}`);

    const files = await pools.sh("pve1", "tar -tf /root/tailmox-100-*/*.tar.zst");
    expect(files.match(/\w+\.txt/g)).toEqual(["unreplicated.txt"]);
    expect(await pools.volumes("pve1", SAVED)).toEqual([]);
    // The restore points from before the failover share that data, and give way to the next one.
    await pools.nextDay();
    expect(before.now - (await pools.fill("pve1")).now).toBeGreaterThan(0.15);
  });
});
