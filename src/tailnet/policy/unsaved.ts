/** Reads a policy that the owner has pasted or keeps in a file. */

import { UserError } from "../../errors.ts";
import { failingTests } from "./policy-tests.ts";
import { type Policy, readPolicy } from "./read-policy.ts";
import { type Dialect, parsePolicyText } from "./text.ts";

/** Reads a policy that no server has accepted yet, and therefore also runs its tests. */
export function unsavedPolicy(text: string, dialect: Dialect): Policy {
  const source = parsePolicyText(text);
  const policy = readPolicy(source, dialect);
  const problems = [...policy.problems, ...failingTests(source, policy)].sort((a, b) => a.line - b.line);
  return { ...policy, problems };
}

/** Any other JSON object would pass for a policy that allows everything, and the owner would replace theirs with it. */
export function assertWholePolicy({ hasRules, problems: [first] }: Policy): void {
  if (hasRules || !first) return;
  throw new UserError(
    "E_POLICY_SYNTAX",
    `this text has no rules, and in line ${first.line}, ${first.words}`,
    {
      likely: "it is another file, or only a part of the policy",
      fix: "give the whole policy, from its first brace to its last",
    },
  );
}
