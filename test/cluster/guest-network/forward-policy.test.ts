import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { applyLayout, isIntact, removeLayout } from "../../../src/guest-network/kernel/apply.ts";
import {
  apply,
  applyAll,
  camera,
  describeKernel,
  expectIsolation,
  get,
  mail,
  nodes,
  PRINTER,
  reached,
  rented,
  startOffsite,
  w,
  web,
} from "./kernel-suite.ts";
import type { Node } from "./machine.ts";
import { ANSWERS, DESKTOP, LAPTOP, layoutOf, PVE1, PVE2, PVE3, SERVER } from "./world.ts";

describeKernel("offsite guests on nodes whose FORWARD policy is DROP", () => {
  beforeAll(startOffsite, 60_000);

  describe.each(["iptables-legacy", "iptables-nft"])("in %s", (program) => {
    const iptables = (node: Node, words: string) => node.must(program, ...words.split(" "));
    let before: string;

    beforeAll(async () => {
      for (const [node] of nodes) await iptables(node, "-P FORWARD DROP");
      before = await iptables(w.pve1, "-S");
    });
    afterAll(async () => {
      for (const [node] of nodes) {
        await iptables(node, "-P FORWARD ACCEPT");
        await node.run(["nft", "delete", "table", "ip", "filter"]);
      }
      await applyAll();
    }, 60_000);

    test("a policy that is set later is noticed", async () => {
      expect(before).not.toContain("tailmox");
      expect(await reached(w.web, web.address, SERVER, PRINTER)).toEqual([]);
      for (const [node, self] of nodes) expect(await isIntact(node.host, layoutOf(self))).toBe(false);
      await applyAll();
      for (const [node, self] of nodes) expect(await isIntact(node.host, layoutOf(self))).toBe(true);
    });

    test.each([0, 1])("every path works with bridge-nf-call-iptables=%d", async (value) => {
      for (const [node] of nodes) await node.sysctl(`net.bridge.bridge-nf-call-iptables=${value}`);
      expect(await get(w.mail, SERVER)).toStartWith("internet ");
      expect(await get(w.mail, DESKTOP)).toStartWith("desktop ");
      expect(await get(w.mail, rented.address)).toStartWith("rented ");
      for (const client of [w.laptop, w.printer, w.web])
        expect(await get(client, mail.address)).toStartWith("mail ");
      expect(await get(w.recorder, camera.address)).toStartWith("camera ");
      expect(await w.mail.peer("resolve", "192.0.2.53")).toBe(ANSWERS.other);
      expect(await w.mail.peer("lease", mail.mac)).toStartWith(mail.address);
    });

    test("the guests stay isolated, and the policy still drops what others send", async () => {
      // With Docker's bridge, tailmox leaves it to the policy what else the host forwards.
      await w.pve3.ip("link add docker0 type bridge");
      await w.pve3.sysctl("net.ipv4.conf.all.send_redirects=0", "net.ipv4.conf.vmbr0.send_redirects=0");
      await apply(w.pve3, PVE3);
      await expectIsolation();
      expect(await reached(w.neighbour, "203.0.113.20", SERVER, "240.1.1.52")).toEqual([]);
      await iptables(w.pve3, "-P FORWARD ACCEPT");
      expect(await reached(w.neighbour, "203.0.113.20", SERVER, "240.1.1.52")).toEqual(["internet"]);
      await w.pve3.ip("link del docker0");
      await apply(w.pve3, PVE3);
      expect(await iptables(w.pve3, "-S")).not.toContain("tailmox");
    });

    test("a guest's firewall decides first, even if it is switched on later", async () => {
      const rule = "FORWARD -m physdev --physdev-is-bridged --physdev-out tap151i0 -j DROP";
      await iptables(w.pve2, `-A ${rule}`);
      expect(await isIntact(w.pve2.host, layoutOf(PVE2))).toBe(false);
      await apply(w.pve2, PVE2);
      expect(await reached(w.printer, PRINTER, web.address, mail.address)).toEqual(["web"]);
      expect((await iptables(w.pve2, "-S")).match(/tailmox/g)).toHaveLength(1);
      await iptables(w.pve2, `-D ${rule}`);
    });

    test("a firewall that loads its rules again is noticed", async () => {
      await w.pve1.run([`${program}-restore`], { input: `*filter\n${before}COMMIT\n` });
      expect(await isIntact(w.pve1.host, layoutOf(PVE1))).toBe(false);
      await apply(w.pve1, PVE1);
      expect(await get(w.printer, web.address)).toStartWith("web ");
    });

    test("a route that the home node has taken over works", async () => {
      await w.tailnet.ip(`route replace ${PRINTER} via ${PVE1}`);
      const forwarded = [{ address: PRINTER, bridge: "vmbr0" }];
      await applyLayout(w.pve1.host, { ...layoutOf(PVE1, { guests: [] }), forwarded });
      expect(await get(w.laptop, PRINTER)).toStartWith("printer ");
    });

    test("rules that cannot be read are reported, and everything else is applied", async () => {
      w.pve1.control.hanging = `${program}-save`;
      const applied = await apply(w.pve1, PVE1);
      const removal = await removeLayout(w.pve1.host).catch(String);
      w.pve1.control.hanging = "";
      expect(applied.proxied).toHaveLength(4);
      for (const error of [applied.error, removal]) expect(error).toContain(`${program}-save`);
    });

    test("the rule goes with the last guest, and with the guest network", async () => {
      for (const end of [() => apply(w.pve1, PVE1, { guests: [] }), () => removeLayout(w.pve1.host)]) {
        await apply(w.pve1, PVE1);
        expect(await iptables(w.pve1, "-S")).toContain("tailmox");
        await end();
        expect(await iptables(w.pve1, "-S")).toBe(before);
      }
    });
  });

  test("a table of the user's that iptables does not understand is no error", async () => {
    await w.pve2.must(
      "nft",
      "table ip filter { chain FORWARD { type filter hook forward priority 0; ct state vmap { invalid : drop }; }; }",
    );
    expect((await apply(w.pve2, PVE2)).error).toBeUndefined();
    expect(await reached(w.laptop, LAPTOP, web.address)).toEqual(["web"]);
    await w.pve2.must("nft", "delete table ip filter");
  });
});
