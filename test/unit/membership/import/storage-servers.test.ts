import { expect, test } from "bun:test";
import { TRY_PORTS } from "../../../../src/host/programs.ts";
import { probeServers } from "../../../../src/membership/import/storage-servers.ts";
import { fakeHost } from "../../fake-host.ts";

const STORAGES = `nfs: nas
	export /volume1
	server nas.lan

pbs: vault
	datastore main
	port 8008
	server 192.168.1.20

iscsi: san
	portal 10.0.0.5:3260
	target iqn.a
	nodes pve1
`;

/** A host in a LAN: which card answers for each address, and what a server says on a port. */
function hostWith(
  node: string,
  cards: Readonly<Record<string, string>>,
  ports: Readonly<Record<string, string>> = {},
) {
  const neighbours = Object.entries(cards).map(([dst, lladdr]) => ({ dst, dev: "vmbr0", lladdr }));
  const tries = Object.entries(ports).map(([words, answer]) => [
    [...TRY_PORTS, "3", words].join(" "),
    answer,
  ]);
  return fakeHost(
    {},
    {
      "uname -n": `${node}.example.lan\n`,
      "getent ahosts nas.lan": "192.168.1.10    STREAM nas.lan\n192.168.1.10    DGRAM\n",
      "ip -json neigh show": JSON.stringify(neighbours),
      "ip -json address show": JSON.stringify([
        {
          ifname: "vmbr0",
          address: "bc:24:11:00:00:01",
          addr_info: [{ local: node === "pve1" ? "10.0.0.5" : "10.0.0.6" }],
        },
      ]),
      "ping -n": "",
      ...Object.fromEntries(tries),
      [TRY_PORTS.join(" ")]: "",
    },
  ).transport;
}

const NAS = { "192.168.1.10": "00:11:32:AA:BB:01", "192.168.1.20": "00:11:32:aa:bb:02" };

test("a private address is the same machine if both hosts find the same MAC address for it", async () => {
  const member = hostWith("pve1", NAS);
  const joiner = hostWith(
    "pve3",
    { ...NAS, "192.168.1.20": "00:11:32:cc:cc:cc", "10.0.0.5": "bc:24:11:00:00:01" },
    { "nas.lan 2049": "2049 open\n", "192.168.1.20 8008": "8008 silent\n" },
  );
  expect(await probeServers(joiner, member, STORAGES)).toEqual({
    by: "pve1",
    // The third is the member itself.
    same: new Set(["nas.lan", "10.0.0.5"]),
    answering: new Set(["nas"]),
  });
});

test("a MAC address that is not unique proves nothing, nor does an address that does not respond", async () => {
  const cards = { "192.168.1.10": "02:42:c0:a8:01:0a", "192.168.1.20": "00:00:5e:00:01:14" };
  const seen = await probeServers(hostWith("pve3", cards), hostWith("pve1", cards), STORAGES);
  expect(seen.same).toEqual(new Set());
});
