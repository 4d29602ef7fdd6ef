import { expect, test } from "bun:test";
import { parseKnownHost } from "../../../../src/pve/ssh.ts";

test("a node's host key is the one that Proxmox has recorded under its name", () => {
  const text = "# pve2:22 SSH-2.0\npve20 ssh-rsa AAAAold\npve2 ssh-rsa AAAAnew\n";
  expect(parseKnownHost(text, "pve2")).toEqual({ type: "ssh-rsa", key: "AAAAnew" });
  expect(parseKnownHost(text, "pve3")).toBeUndefined();
  expect(parseKnownHost("", "pve2")).toBeUndefined();
});
