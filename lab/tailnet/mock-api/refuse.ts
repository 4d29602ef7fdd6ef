/** A refusal in the API's form; `status` inside is sometimes absent there too (docs/dev/facts/tailscale.md#control-api). */
export function refuse(
  status: number,
  message: string,
  { data, headers }: { data?: unknown; headers?: Record<string, string> } = {},
): Response {
  return Response.json(
    { message, ...(data !== undefined && { data }), status },
    { status, ...(headers && { headers }) },
  );
}
