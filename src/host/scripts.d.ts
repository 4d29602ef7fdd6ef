/** Shell scripts and Perl programs are imported as text. */
declare module "*.sh" {
  const text: string;
  export default text;
}

declare module "*.pl" {
  const text: string;
  export default text;
}
