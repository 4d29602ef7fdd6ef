import { describe, expect, test } from "bun:test";
import { parsePasswords } from "../../../../src/links/discovery/passwords.ts";

const pve1 = { name: "pve1", address: "100.64.0.1" };
const pve2 = { name: "pve2", address: "100.64.0.2" };

describe("a password", () => {
  test("belongs only to the host whose name or address precedes it", () => {
    const passwords = parsePasswords('PVE1=one=1\n100.64.0.2=" two "\n');
    expect(passwords.of(pve1)).toBe("one=1");
    expect(passwords.of(pve2)).toBe(" two ");
    expect(passwords.of({ name: "pve3", address: "100.64.0.3" })).toBeUndefined();
  });

  test("alone in its file is for the host that the command names", () => {
    const passwords = parsePasswords("!se=cret\n", "pve2");
    expect(passwords.of(pve2)).toBe("!se=cret");
    expect(passwords.of(pve1)).toBeUndefined();
  });

  test("alone in its file is refused where the command names no host: it would go to every host with the tag", () => {
    expect(() => parsePasswords("secret\n")).toThrow(expect.objectContaining({ code: "E_PASSWORD_FILE" }));
    expect(() => parsePasswords("pve1=one\nsecret\n", "pve2")).toThrow(
      expect.objectContaining({ code: "E_PASSWORD_FILE" }),
    );
  });

  test.each([
    ["pve1 = secret", "blanks around the sign"],
    ["pve1: secret", "a colon"],
    ['pve1="secret"', "quotes"],
    ["# root's passwords\npve1=secret\n\n", "a comment"],
    ["pve1=secret\r\npve2=other\r\n", "Windows' line ends"],
  ])("is understood in %p: %s", (text) => {
    expect(parsePasswords(text).of(pve1)).toBe("secret");
    expect(parsePasswords(text, "pve1").of(pve1)).toBe("secret");
  });

  test.each(["q83vEjRWeJASNFZ4kKvN7w==", "q83vEjRWeJASNFZ4kKvN7wQ=", "ab: cd", "#secret"])(
    "alone in its file may be %p",
    (password) => expect(parsePasswords(`${password}\n`, "pve1").of(pve1)).toBe(password),
  );

  test.each(["pve1=secret ", "pve1= secret", "pve1="])("is not guessed from %p", (text) => {
    for (const named of [undefined, "pve1"]) {
      expect(() => parsePasswords(text, named)).toThrow(expect.objectContaining({ code: "E_PASSWORD_FILE" }));
    }
  });

  test("is for the host of that full name in the tailnet, and not for one of another tailnet", () => {
    const full = "pve1.tail1234.ts.net";
    for (const passwords of [parsePasswords(`${full}=secret\n`), parsePasswords("secret\n", full)]) {
      expect(passwords.of({ ...pve1, dnsName: full })).toBe("secret");
      expect(passwords.of({ ...pve1, dnsName: "pve1.tail9999.ts.net" })).toBeUndefined();
    }
  });

  test("of one host never goes to the one that the command names", () => {
    const passwords = parsePasswords("pve2=two\n", "pve1");
    expect(passwords.of(pve1)).toBeUndefined();
  });

  test("that was typed is kept until the run ends", () => {
    const passwords = parsePasswords("");
    passwords.add(pve1, "typed");
    expect([passwords.of(pve1), passwords.of(pve2)]).toEqual(["typed", undefined]);
  });
});
