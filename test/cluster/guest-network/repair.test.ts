import { beforeAll, expect, test } from "bun:test";
import { applyLayout, isIntact } from "../../../src/guest-network/kernel/apply.ts";
import { waitFor } from "../../../src/host/run.ts";
import {
  apply,
  applyAll,
  camera,
  describeKernel,
  forwards,
  get,
  mail,
  PRINTER,
  rented,
  snapshot,
  startOffsite,
  w,
  web,
} from "./kernel-suite.ts";
import { layoutOf, PVE1, PVE2, PVE3, SERVER } from "./world.ts";

describeKernel("the repair of the guest network", () => {
  beforeAll(startOffsite, 60_000);

  test("DHCP learns of a guest that arrived while systemd did not answer", async () => {
    await apply(w.pve2, PVE2, { guests: [mail, camera] });
    w.pve2.control.hanging = "systemctl";
    expect((await apply(w.pve2, PVE2)).error).toBeDefined();
    w.pve2.control.hanging = "";
    await apply(w.pve2, PVE2);
    const isOffered = async () => (await w.web.peer("lease", web.mac)).startsWith(web.address);
    expect(await waitFor(5_000, 100, isOffered)).toBe(true);
  });

  test("a repeated run loses no packet", async () => {
    const pairs = [
      [w.laptop, web.address],
      [w.printer, mail.address],
      [w.web, SERVER],
    ] as const;
    const pings = pairs.map(([from, to]) => from.must("ping", "-q", "-c", "1500", "-i", "0.002", to));
    let isDone = false;
    const results = Promise.all(pings).finally(() => {
      isDone = true;
    });
    while (!isDone) await applyAll();
    for (const result of await results) expect(result).toContain("1500 received");
  });

  test.each([
    ["pve1", "link set vethtmx1 nomaster"],
    ["pve1", "netns del tmx1home"],
    ["pve2", "link set tmx1g nomaster"],
    ["pve2", "link set tmx1 down"],
    ["pve2", "link del tmx1u"],
    ["pve2", "route del 240.1.0.0/16"],
  ] as const)("on %s, ip %s is noticed and repaired", async (name, command) => {
    const layout = layoutOf(name === "pve1" ? PVE1 : PVE2);
    await w[name].ip(command);
    expect(await isIntact(w[name].host, layout)).toBe(false);
    await Bun.sleep(200);
    await applyLayout(w[name].host, layout);
    expect(await isIntact(w[name].host, layout)).toBe(true);
    expect(await get(w.printer, web.address)).toStartWith("web ");
    expect(await get(w.laptop, web.address)).toStartWith("web ");
  });

  test("Proxmox is asked for the bridge of a VLAN, and a missing bridge does not affect other LANs", async () => {
    await w.pve1.ip("link del vmbr0v20");
    const failed = await apply(w.pve1, PVE1);
    expect(failed.error).toContain("PVE/Network.pm");
    expect(failed.proxied).toHaveLength(3);
    expect(await isIntact(w.pve1.host, layoutOf(PVE1))).toBe(false);
    const commands =
      'system "ip link add $_[0]v$_[1] up type bridge; ip link set eno1.$_[1] master $_[0]v$_[1]"';
    await w.pve1.write("/PVE/Network.pm", `sub PVE::Network::activate_bridge_vlan { ${commands} } 1;`);
    expect((await apply(w.pve1, PVE1)).proxied).toHaveLength(4);
    expect(await get(w.recorder, camera.address)).toStartWith("camera ");
  });

  test.each([
    ["pve1", PVE1],
    ["pve3", PVE3],
  ] as const)(
    "%s converges after a kill at any step of building or removing",
    async (name, self) => {
      const node = w[name];
      const [busy, idle] = [{ guests: [rented] }, { guests: [] }];
      const isKilled = async (steps: number, options: typeof busy) => {
        node.control.stepsLeft = steps;
        await apply(node, self, options).catch(() => undefined);
        const wasKilled = node.control.stepsLeft < 0;
        node.control.stepsLeft = Number.POSITIVE_INFINITY;
        if (await forwards(node))
          expect(await node.must("nft", "list", "tables")).toContain("inet tailmox_guests");
        return wasKilled;
      };
      await applyAll();
      await apply(node, self, idle);
      const clean = await snapshot(node);
      let steps = 0;
      for (; await isKilled(steps, busy); steps++) {
        expect((await apply(node, self, busy)).error).toBeUndefined();
        expect([steps, await get(w.printer, rented.address)]).toEqual([steps, `rented ${PRINTER}`]);
        if (name === "pve3") expect(await get(w.laptop, rented.address)).toStartWith("rented ");
        await isKilled(steps, idle);
        await apply(node, self, idle);
        expect(await snapshot(node)).toBe(clean);
      }
      expect(steps).toBeGreaterThan(15);
    },
    300_000,
  );
});
