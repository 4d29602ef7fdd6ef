import { expect, test } from "bun:test";
import { mergeRealms } from "../../../../src/membership/import/realms.ts";

const ldap = (server: string, more = "") =>
  `ldap: office\n\tbase_dn dc=home\n\tserver1 ${server}\n\tuser_attr uid\n${more}\n`;

test.each([
  [ldap("100.64.0.9"), ldap("100.64.0.9", "\tdefault 1\n\tcomment x\n"), "", true],
  [ldap("ldap.example.org"), ldap("ldap.example.org"), "", true],
  [ldap("ldap.example.org"), ldap("ldap.example.net"), "", false],
  [ldap("192.168.1.10"), ldap("192.168.1.10"), "", false],
  [ldap("ldap.lan"), ldap("ldap.lan"), "", false],
  [ldap("192.168.1.10"), ldap("192.168.1.10"), ldap("192.168.1.10"), true],
  [ldap("192.168.1.11"), ldap("192.168.1.11"), ldap("192.168.1.10"), false],
  ["openid: sso\n\tissuer-url https://id.lan\n", "openid: sso\n\tissuer-url https://id.lan\n", "", true],
])("%j and the cluster's %j, which was %j, ask one directory: %p", (own, cluster, before, isSame) => {
  const { same, others, text } = mergeRealms(own, cluster, before);
  expect([same.size, others.size]).toEqual(isSame ? [1, 0] : [0, 1]);
  expect(text).toBe(cluster);
});
