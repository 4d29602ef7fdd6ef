import { expect, test } from "bun:test";
import { readEvidence, showsOneSite } from "../../../../src/cluster/sites/evidence.ts";
import { defaultName } from "../../../../src/cluster/sites/names.ts";
import { assertSiteHosts, siteFlag, siteFlagFor } from "../../../../src/membership/up/site.ts";

const PEER = "100.64.0.2";
const [OURS, THEIRS] = ["198.51.100.1:41641", "203.0.113.2:41641"];

/** Both hosts have 192.168.1.0/24 and Docker's address. */
async function verdict(pong: string, peerAddress: string | undefined) {
  const addr_info = [
    { local: "192.168.1.11", prefixlen: 24 },
    { local: "172.17.0.1", prefixlen: 16 },
    { local: "2001:db8:1::11", prefixlen: 64 },
  ];
  const Self = { Addrs: [OURS, "192.168.1.11:41641", "172.17.0.1:41641"] };
  const Endpoints = [...(peerAddress ? [peerAddress] : []), "192.168.1.12:41641", "172.17.0.1:41641"];
  const answers = {
    addresses: JSON.stringify([{ ifname: "vmbr0", addr_info }]),
    status: JSON.stringify({ Version: "1.102.3", BackendState: "Running", Self }),
    netmap: JSON.stringify({ Peers: [{ Addresses: [`${PEER}/32`], Endpoints }] }),
    pong0: pong && `pong from pve2 (${PEER}) via ${pong}\n`,
  };
  const run = async (argv: readonly string[]) => {
    const parts = Object.entries(answers).map(([name, text]) => `${argv[4]} ${name} 0\n${text}\n`);
    return { stdout: `${argv[4]} 1\n${parts.join("")}`, timedOut: false };
  };
  const evidence = (await readEvidence({ run }, [PEER])).get(PEER);
  return evidence && showsOneSite(evidence);
}

test.each([
  ["one LAN", "192.168.1.12:41641 in 0s", OURS, true],
  ["one LAN over powerline adapters", "192.168.1.12:41641 in 9ms", OURS, true],
  ["the same over IPv6", "[2001:db8:1::12]:41641 in 9ms", OURS, true],
  ["two subnets behind one router", "10.0.20.5:41641 in 2ms", OURS, true],
  ["one data centre", `${THEIRS} in 0s`, THEIRS, true],
  ["two homes with an equal subnet", `${THEIRS} in 18ms`, THEIRS, false],
  ["two homes in one town", `${THEIRS} in 3ms`, THEIRS, false],
  ["two homes without a direct path", "DERP(fra) in 30ms", THEIRS, false],
  ["a VPN between two routers", "192.168.2.5:41641 in 18ms", THEIRS, false],
  ["a bridged VPN", "192.168.1.12:41641 in 18ms", THEIRS, false],
  ["a VPN within a town, or two uplinks", "192.168.2.5:41641 in 3ms", THEIRS, undefined],
  ["a shared CGNAT address", `${OURS} in 12ms`, OURS, undefined],
  ["a short path within a CGNAT", "100.72.3.4:41641 in 3ms", OURS, undefined],
  ["a shared CGNAT address and a relay", "DERP(fra) in 30ms", OURS, undefined],
  ["a relay to a host whose UDP is blocked", "DERP(fra) in 30ms", undefined, undefined],
  ["no answer", "", THEIRS, undefined],
])("the verdict on %s", async (_, pong, peerAddress, expected) => {
  expect(await verdict(pong, peerAddress)).toBe(expected);
});

test("a default name is neither that of a site nor that of a node", () => {
  expect(defaultName(["site1", "Site2", "site4"])).toBe("site3");
});

test("--site gives each host of up HOST... its own name", () => {
  const flag = siteFlag.parse("root@A.lan=Home,b:2222=parents");
  expect(["A.lan", "b:2222", "c"].map((host) => siteFlagFor(flag, host, true))).toEqual([
    ["--site=home"],
    ["--site=parents"],
    [],
  ]);
  expect(siteFlagFor("parents", "existing", false)).toEqual([]);
  expect(() => assertSiteHosts(flag, [{ name: "A.lan" }])).toThrow("b:2222");
  for (const bad of ["", "a,b", "a=", "=b", "a=b,c", "my home"])
    expect(siteFlag.safeParse(bad).success).toBe(false);
});
