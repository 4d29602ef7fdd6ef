import { expect, test } from "bun:test";
import { type Addresses, linkEdits, linksIn } from "../../../../src/membership/steps/link-edits.ts";
import { parseCorosyncConf } from "../../../../src/pve/corosync/conf.ts";
import { RELEASES, recordedHost } from "../../../recordings/recorded.ts";

const at = (network: string): Addresses => new Map([1, 2, 3].map((id) => [`pve${id}`, `${network}.${id}`]));
const [TAILNET, LAN] = [at("100.64.0"), at("192.168.1")];

/** All texts on the way, the first one included. */
function way(text: string, wanted: Addresses): string[] {
  return [text, ...linkEdits(text, [{ number: 0, addresses: wanted }]).map((edit) => edit.text)];
}

const linksOf = (text: string) =>
  [...(parseCorosyncConf(text)?.nodes[1]?.links ?? [])].map((link) => link.join(" "));
const real = async (release: string) =>
  (await recordedHost(`${release}/three-members`).text("/etc/pve/corosync.conf")) ?? "";

test.each([...RELEASES])(
  "four edits change the addresses in the file of %s, and nothing else",
  async (release) => {
    const text = await real(release);
    const texts = way(text, LAN);
    expect(texts.map(linksOf)).toEqual([
      ["0 100.64.0.2"],
      ["0 100.64.0.2", "1 192.168.1.2"],
      ["1 192.168.1.2"],
      ["0 192.168.1.2", "1 192.168.1.2"],
      ["0 192.168.1.2"],
    ]);
    expect(texts.map((one) => one.match(/linknumber: \d/g)?.join())).toEqual(
      [[0], [0, 1], [1], [0, 1], [0]].map((links) => links.map((link) => `linknumber: ${link}`).join()),
    );
    expect(texts.at(-1)).toBe(text.replaceAll("100.64.0.", "192.168.1."));
  },
);

test("the way back from each edit ends at the first text, and never drops the last link in common", async () => {
  const text = await real("pve9");
  for (const halfWay of way(text, LAN)) {
    const back = way(halfWay, TAILNET);
    expect(back.at(-1)).toBe(text);
    for (const [index, next] of back.slice(1).entries()) {
      expect(linksOf(next).filter((link) => linksOf(back[index] ?? "").includes(link))).toHaveLength(1);
    }
  }
});

test("a file from the time of Proxmox VE 5 keeps its comments, and loses what names the old network", () => {
  const file = (address: string, link: string) =>
    `# ours\r\nnodelist {\r\n\tnode {\r\n\t\tring0_addr: ${address} # rack 1\r\n\t\tname: pve1\r\n\t\tnodeid: 1\r\n\t}\r\n}\r\n` +
    `totem {\r\n\tcluster_name: old\r\n\tinterface {\r\n${link}\t}\r\n}\r\n`;
  const old = file("pve1", "\t\tbindnetaddr: 10.0.0.1\r\n\t\tringnumber: 0\r\n");
  expect(way(old, TAILNET).at(-1)).toBe(file("100.64.0.1", "\t\tlinknumber: 0\r\n"));
});

test("a link gets its settings back even if the other link has no interface section", () => {
  const text =
    "nodelist {\n  node {\n    name: pve1\n    ring0_addr: 10.0.0.1\n    ring1_addr: 10.1.0.1\n  }\n}\n" +
    "totem {\n  cluster_name: old\n  interface {\n    knet_transport: sctp\n    linknumber: 1\n  }\n}\n";
  const moved = way(text, TAILNET).at(-1) ?? "";
  expect(moved).not.toContain("sctp");
  expect(linksIn(linkEdits(moved, linksIn(text)).at(-1)?.text ?? "")).toEqual(linksIn(text));
});

test("a node without a name is refused, instead of getting a link without an address", () => {
  const text = "nodelist {\n  node {\n    ring0_addr: pve1\n  }\n}\ntotem {\n  cluster_name: old\n}\n";
  expect(() => way(text, TAILNET)).toThrow("the node at pve1 has no known name");
});
