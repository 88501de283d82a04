package pushwatch

import "regexp"

// fixes has the advice for a recorded error. The first match applies.
var fixes = []struct{ pattern, fix string }{
	{`^HTTP 3`, "exempt this path from logins and other redirects; in Next.js, see the matcher in proxy.ts or middleware.ts, and trailingSlash"},
	{`^HTTP .*(WEBHOOK_SECRET|TERCET_(URL|TOKEN|PREVIEW))`, "start the application with the variables that `tercet dev --app` prints, or give its command after --"},
	{`^HTTP 40[13]`, "exempt this path from logins and CSRF checks, and check the signing secret"},
	{`^HTTP 40[45]`, "the application has no POST route at this path; check the trigger's file name, and that the route is mounted"},
	{`^HTTP 413`, "raise the application's limit on request bodies"},
	{`^HTTP 429`, "exempt this path from rate limits"},
	{`^HTTP 4`, "the route must get the raw request; mount it before any body parser"},
	{`^HTTP 50[234]`, "check that the application is running behind its proxy"},
	{`^HTTP`, "fix the handler, whose output may say more; the message is retried"},
	{`connection refused|no such host`, "start the application, and check that it listens at this address"},
	{`tls:|x509:|HTTPS`, "check the URL's scheme; a local application usually needs http://"},
	{`push-allow`, "use a URL on localhost"},
	{`without receiving`, "wrap the handler in handleCallback, and exempt this path from rewrites"},
}

func likelyFix(recorded string) string {
	for _, f := range fixes {
		if regexp.MustCompile(f.pattern).MatchString(recorded) {
			return f.fix
		}
	}
	return "the application has crashed or hangs; see its output"
}
