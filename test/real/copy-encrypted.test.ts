import { afterAll, beforeAll, expect, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import type { Fixture } from "../scenarios/fixture.ts";
import { copy, DATA, expectReplicated, makeVm, twoSites, untilSent } from "../scenarios/replicas.ts";

/** Only the real programs replicate encrypted disks. */
describeLab("an encrypted guest", () => {
  let lab: Fixture;
  const encrypt = (host: string) =>
    lab.sh(
      host,
      `zfs destroy -r ${DATA} && echo secret-of-${host} | zfs create -o encryption=on -o keyformat=passphrase ${DATA}`,
    );
  const start = async () =>
    (await lab.tailmox("pve1", "replicate", "100", "pve2", "--rate", "30mbit", "--yes")).text;

  beforeAll(async () => {
    lab = await twoSites("proof-copy-encrypted", "pve9");
    await encrypt("pve1");
    await makeVm(lab, 100, 32);
  });
  afterAll(() => lab.close());

  test("is not copied to a storage in the clear", async () => {
    expect(await start()).toContain("is encrypted, but its replica would not be");
  });

  test("arrives under the key of the other house, where Proxmox can keep it", async () => {
    await encrypt("pve2");
    const said = await start();
    if (lab.host("pve1").release === "pve8")
      return expect(said).toContain("cannot replicate encrypted disks");
    await untilSent(lab, 8e6);
    await copy(lab, "100 pve2 --rate 80mbit");
    await expectReplicated(lab, "vm-100-disk-0");
    expect(await lab.sh("pve2", `zfs get -Ho value encryptionroot ${DATA}/vm-100-disk-0`)).toBe(`${DATA}\n`);
  });
});
