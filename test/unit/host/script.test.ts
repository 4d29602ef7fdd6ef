import { expect, test } from "bun:test";
import { abridge, fillIn } from "../../../src/host/script.ts";
import { quote } from "../../../src/host/ssh.ts";

test.each(["# shellcheck shell=sh", "use strict;"])(
  "a script that starts with %s is identified inside an SSH command",
  (head) => {
    const remote = ["sh", "-c", `${head}\nfirst\nmiddle\nlast\n`, "tailmox", "a b"].map(quote).join(" ");
    expect(abridge(`LC_ALL=C ${remote}`)).toBe("LC_ALL=C sh -c 'first ... last' tailmox 'a b'");
  },
);

test("placeholders are replaced literally and only once, and one without a value is an error", () => {
  expect(fillIn('echo @A@ @B@ "$@"', { A: "$& @B@", B: 0 })).toBe('echo $& @B@ 0 "$@"');
  expect(() => fillIn("@A@", {})).toThrow("no value for @A@");
});
