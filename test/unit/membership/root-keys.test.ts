import { expect, test } from "bun:test";
import { keyIn, keysOfNobody, keysOfNode, sharesKey } from "../../../src/membership/root-keys.ts";

const KEYS = `# ours
ssh-rsa AAAA1= root@pve1
ssh-rsa AAAA2= root@pve3
from="10.0.0.0/8" ssh-rsa AAAA3= root@template
ssh-ed25519 AAAA4 anna@laptop
ssh-rsa AAAA5= backup
`;
const staying = { names: ["pve1", "pve2"], keys: ["ssh-rsa AAAA1=", "ssh-rsa AAAA2="] };

test("a key is found by what it is: behind options, and whatever its name", () => {
  expect(KEYS.split("\n").map(keyIn)).toEqual([
    undefined,
    "ssh-rsa AAAA1=",
    "ssh-rsa AAAA2=",
    "ssh-rsa AAAA3=",
    "ssh-ed25519 AAAA4",
    "ssh-rsa AAAA5=",
    undefined,
  ]);
});

test("a node's own key goes, though it has another name, and a node's stays, though it has the node's", () => {
  expect(keysOfNode(KEYS, { ...staying, node: "pve3", key: "ssh-rsa AAAA3=" })).toEqual(["ssh-rsa AAAA3="]);
  expect(keysOfNode(KEYS, { ...staying, node: "pve3" })).toEqual([]);
  expect(keysOfNode(KEYS, { ...staying, keys: ["ssh-rsa AAAA1="], node: "pve3" })).toEqual([
    "ssh-rsa AAAA2=",
  ]);
  expect(sharesKey(KEYS, { ...staying, node: "pve3" })).toBe(true);
});

test("a key of nobody is named where the node's is not known, and none is taken away on a guess", () => {
  const going = { ...staying, node: "pve3" };
  expect(keysOfNobody(KEYS, going).map(keyIn)).toEqual(["ssh-rsa AAAA3=", "ssh-rsa AAAA5="]);
  expect(keysOfNobody(KEYS, { ...going, keys: ["ssh-rsa AAAA1="] })).toEqual([]);
});
