import { ERROR_CODES, type ErrorCode } from "./error-codes.ts";

export type { ErrorCode };

/**
 * An error for the user, which says what happened, its likely cause, and what to do. `npm run docs` lists the codes in
 * docs/reference/errors.md.
 */
export class UserError extends Error {
  readonly code: ErrorCode;
  /** The likely cause, in one sentence. */
  readonly likely: string;
  /** What to do now: a sentence or a command. */
  readonly fix: string;
  /** The further problems that are reported together with this one; see `combined`. */
  readonly others: readonly UserError[];

  constructor(
    code: ErrorCode,
    what: string,
    why: { likely: string; fix: string; cause?: unknown; others?: readonly UserError[] },
  ) {
    super(what, why.cause === undefined ? undefined : { cause: why.cause });
    this.name = "UserError";
    this.code = code;
    this.likely = why.likely;
    this.fix = why.fix;
    this.others = why.others ?? [];
  }

  /** The exit status of the program that ends with this error. */
  get exitCode(): number {
    return ERROR_CODES[this.code];
  }
}

/** The error for a state that tailmox should never get into. */
export function internalError(what: string, likely = "this is a bug in tailmox"): UserError {
  return new UserError("E_INTERNAL", what, { likely, fix: "please report this bug, and include the log" });
}

/** Exit status 4 promises that nothing was changed. Once something has been, such an error gets `code` instead. */
export function afterChanges<Thrown>(error: Thrown, code: ErrorCode): Thrown | UserError {
  if (!(error instanceof UserError) || error.exitCode !== 4) return error;
  const { likely, fix, others } = error;
  return new UserError(code, error.message, { likely, fix, others, cause: error });
}

/**
 * Combines errors into one report, so that the user learns of every obstacle in one run. The result has the code, the
 * exit status and the texts of the first. A problem that two checks have found is listed once.
 */
export function combined(error: UserError, ...more: readonly (UserError | undefined)[]): UserError {
  const others = [error, ...more]
    .flatMap((one) => (one ? problemsOf(one) : []))
    .filter((one, index, all) => index === all.findIndex(({ message }) => message === one.message))
    .slice(1);
  if (others.length === 0) return error;
  const { code, message, likely, fix, cause } = error;
  return new UserError(code, message, { likely, fix, cause, others });
}

/** Each problem that an error reports, as an error of its own. */
export function problemsOf(error: UserError): UserError[] {
  const { code, message, likely, fix, cause, others } = error;
  return others.length === 0 ? [error] : [new UserError(code, message, { likely, fix, cause }), ...others];
}

/** The messages and the fixes of all the problems of an error, for a report that has one line for each. */
export function summaryOf(error: UserError): { readonly message: string; readonly fix: string } {
  const all = (field: "message" | "fix") => [...new Set(problemsOf(error).map((one) => one[field]))];
  return { message: all("message").join("; "), fix: all("fix").join(". Also, ") };
}

/** The fields of an error in `--json`. */
export function detailsOf({ code, message, likely, fix, exitCode }: UserError) {
  return { code, what: message, likely, fix, exitCode };
}

/** Throws all the errors as one report, if there are any. */
export function throwAll(errors: readonly (UserError | undefined)[]): void {
  const [first, ...more] = errors.filter((error) => error !== undefined);
  if (first) throw combined(first, ...more);
}

/** Runs a check that refuses by throwing, and returns its refusal for `throwAll`. Ctrl-C and bugs are thrown. */
export async function obstacleOf(check: () => unknown): Promise<UserError | undefined> {
  try {
    await check();
    return undefined;
  } catch (error) {
    if (error instanceof UserError && error.code !== "E_INTERRUPTED") return error;
    throw error;
  }
}

/** The message of any thrown value. */
export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

/** The message, followed by the likely cause if one is known. */
export function reasonOf(error: unknown): string {
  return error instanceof UserError ? `${error.message}: ${error.likely}` : messageOf(error);
}
