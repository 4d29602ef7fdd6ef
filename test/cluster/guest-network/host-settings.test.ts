import { beforeAll, expect, test } from "bun:test";
import { forgetConnections } from "../../../src/guest-network/kernel/connections.ts";
import {
  apply,
  applyAll,
  describeKernel,
  forwards,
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
import { ANSWERS, LAPTOP, PVE2, PVE3, SERVER } from "./world.ts";

describeKernel("the guest network and the host's own settings", () => {
  beforeAll(startOffsite, 60_000);

  test("the host stays reachable if its rule for local addresses comes last, and the user's rules stay", async () => {
    const own = "pref 5187 to 192.0.2.7 iif tailscale0 prohibit";
    await w.pve3.ip("rule add pref 32765 lookup local", "rule del pref 0", `rule add ${own}`);
    await apply(w.pve3, PVE3);
    expect(await get(w.neighbour, "203.0.113.10")).toStartWith("pve3 ");
    expect(await get(w.laptop, PVE3)).toStartWith("pve3 ");
    expect(await get(w.pve3, SERVER)).toStartWith("internet ");
    await w.pve3.ip("rule add pref 0 lookup local protocol kernel", "rule del pref 32765", `rule del ${own}`);
  });

  test.each([1, 2])("hosts and guests are reachable with rp_filter=%d", async (mode) => {
    for (const [node] of nodes) await node.sysctl(`net.ipv4.conf.all.rp_filter=${mode}`);
    expect(await get(w.laptop, PVE2)).toStartWith("pve2 ");
    expect(await get(w.neighbour, "203.0.113.10")).toStartWith("pve3 ");
    expect(await get(w.laptop, mail.address)).toStartWith("mail ");
    expect(await get(w.mail, SERVER)).toStartWith("internet ");
    expect(await get(w.mail, PRINTER)).toStartWith("printer ");
    expect(await w.mail.peer("resolve", "192.0.2.53")).toBe(ANSWERS.other);
    for (const [node] of nodes) await node.sysctl("net.ipv4.conf.all.rp_filter=0");
  });

  test("the tunnel passes a firewall that drops all other input", async () => {
    for (const [node] of nodes) await node.must("iptables-legacy", "-P", "INPUT", "DROP");
    await applyAll();
    expect(await get(w.mail, PRINTER)).toStartWith("printer ");
    expect(await get(w.laptop, mail.address)).toStartWith("mail ");
    for (const [node] of nodes) await node.must("iptables-legacy", "-P", "INPUT", "ACCEPT");
  });

  test("a node keeps tracking its own connections when a guest with its address leaves", async () => {
    await get(w.pve2, "203.0.113.20");
    await forgetConnections(w.pve2.host, [web.address]);
    expect(await w.pve2.must("conntrack", "--dump", "--orig-src", web.address)).toContain("203.0.113.20");
  });

  test("the user's refusal of ICMP redirects outlasts forwarding", async () => {
    const key = "net.ipv4.conf.all.accept_redirects";
    await apply(w.pve3, PVE3, { guests: [] });
    for (const value of ["0", "1"]) {
      await w.pve3.sysctl(`${key}=${value}`);
      for (const guests of [[rented], [rented], []]) await apply(w.pve3, PVE3, { guests });
      expect((await w.pve3.must("sysctl", "-n", key)).trim()).toBe(value);
    }
  });

  test("forwarding stays on for a user whose configuration cannot be read at the moment", async () => {
    await w.pve3.write("/etc/sysctl.d/own.conf", "net.ipv4.ip_forward=1\n");
    await apply(w.pve3, PVE3);
    w.pve3.control.hanging = "grep";
    await apply(w.pve3, PVE3, { guests: [] });
    w.pve3.control.hanging = "";
    await w.pve3.write("/etc/sysctl.d/own.conf", "");
    expect(await forwards(w.pve3)).toBe(true);
  });

  test("forwarding is left to a user who has come to need it", async () => {
    const idle = { guests: [] };
    const isLeftOn = async (need: () => unknown) => {
      await apply(w.pve3, PVE3, idle);
      await w.pve3.sysctl("net.ipv4.ip_forward=0");
      await apply(w.pve3, PVE3);
      await need();
      await apply(w.pve3, PVE3);
      const isRouter = (await reached(w.laptop, LAPTOP, "203.0.113.20")).length > 0;
      w.pve3.control.advertised = undefined;
      await apply(w.pve3, PVE3, idle);
      w.pve3.control.advertised = [];
      expect(await forwards(w.pve3)).toBe(isRouter);
      return isRouter;
    };
    const advertise = (route: string) => () => Object.assign(w.pve3.control, { advertised: [route] });
    const configure = (line: string) => () => w.pve3.write("/etc/sysctl.d/own.conf", `${line}\n`);
    expect(await isLeftOn(advertise(`${rented.address}/32`))).toBe(false);
    expect(await isLeftOn(advertise("0.0.0.0/0"))).toBe(true);
    expect(await isLeftOn(configure("net.ipv4.ip_forward = 1"))).toBe(true);
    expect(await isLeftOn(configure("#net.ipv4.ip_forward=1"))).toBe(false);

    for (const key of ["net.ipv4.conf.tailscale0.forwarding", "net.ipv4.ip_forward"]) {
      await w.pve3.sysctl(`${key}=1`);
      await apply(w.pve3, PVE3);
      expect(await reached(w.laptop, LAPTOP, "203.0.113.20")).toEqual(["neighbour"]);
      await apply(w.pve3, PVE3, idle);
      expect((await w.pve3.must("sysctl", "-n", key)).trim()).toBe("1");
    }
    await w.pve3.sysctl("net.ipv4.ip_forward=0");
  });
});
