/** The bundler replaces an image by its URL. */
declare module "*.svg" {
  const url: string;
  export default url;
}
