// A client that keeps cookies, follows redirects and submits forms.

export class Browser {
  // by name; as in browsers, all ports of a host share them
  cookies = new Map();

  async send(url, options = {}) {
    const sent = [...this.cookies].filter(([, { path }]) => new URL(url).pathname.startsWith(path));
    const cookie = sent.map(([name, { value }]) => `${name}=${value}`).join("; ");
    const response = await fetch(url, { ...options, headers: { cookie }, redirect: "manual" });
    for (const header of response.headers.getSetCookie()) {
      const [, name, value] = header.match(/^([^=]+)=([^;]*)/);
      if (/max-age=0|expires=[^;]*1970/i.test(header)) this.cookies.delete(name);
      else this.cookies.set(name, { value, path: header.match(/path=([^;]*)/i)?.[1] ?? "/" });
    }
    const [status, location] = [response.status, response.headers.get("location")];
    return { url, status, location, text: await response.text() };
  }

  async open(url, options) {
    let page = await this.send(url, options);
    for (let count = 0; page.location && count < 10; count++) {
      page = await this.send(new URL(page.location, page.url).href);
    }
    return page;
  }

  // Submits the form of a page with its hidden fields and these.
  submit(page, fields) {
    const action = page.text.match(/<form[^>]* action="([^"]+)"/)?.[1];
    if (!action) throw new Error(`no form at ${page.url}: ${page.status} ${page.text}`);
    const hidden = page.text.matchAll(/type="hidden" name="([^"]+)" value="([^"]*)"/g);
    const body = new URLSearchParams(fields);
    for (const [, name, value] of hidden) body.set(name, value);
    return this.open(new URL(action, page.url).href, { method: "POST", body });
  }
}
