package initcmd

import (
	"fmt"
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/project/vercel"
)

const sampleRoute = "api/queues/process-order"

// A route is the form that a framework gives the sample handler.
type route struct {
	// callback is the helper's function, and declaration takes its result.
	module, callback, declaration string
	// end is further code after the handler.
	end string
	// mount is the line that a server needs, unless the framework finds the route by its file.
	mount string
}

func (p *nodeProject) route() route {
	const web, node = "handleCallback", "handleNodeCallback"
	switch p.framework {
	case next:
		if p.has(p.root+"pages") && !p.has(p.root+"app") {
			return route{module: "pages/" + sampleRoute, callback: node, declaration: "export default",
				end: "\n// The signature covers the raw body.\nexport const config = { api: { bodyParser: false } };\n"}
		}
		return route{module: "app/" + sampleRoute + "/route", callback: web, declaration: "export const POST ="}
	case svelteKit:
		return route{module: "routes/" + sampleRoute + "/+server", callback: web, declaration: "export const POST ="}
	case nuxt:
		return route{module: sampleRoute + ".post", callback: web, declaration: "const handle =",
			end: "\nexport default fromWebHandler(handle);\n"}
	case hono:
		return route{module: sampleRoute, callback: web, declaration: "export const processOrder =",
			mount: `app.post("/` + sampleRoute + `", (c) => processOrder(c.req.raw));`}
	case fastify:
		return route{module: sampleRoute, callback: node, declaration: "const handle =",
			end: p.sample("fastify-plugin"), mount: "app.register(processOrder);"}
	}
	return route{module: sampleRoute, callback: node, declaration: "export const processOrder =",
		mount: `app.post("/` + sampleRoute + `", processOrder);`}
}

// svelteKitTrigger returns the fields of a trigger whose pushes always have a JSON body. SvelteKit's CSRF check refuses a
// POST with text/plain, or without a content type, as a routing-only push of the usual type is.
func svelteKitTrigger(group string) string {
	return fmt.Sprintf(`"type": %q, "consumer": %q`, vercel.V1Beta, group)
}

// addSample adds a route and its trigger, and a server if the project has none. It returns the packages that they lack.
func (s *scaffold) addSample(p *nodeProject) (packages []string) {
	r := p.route()
	helper := p.libraryImport("/push", strings.Repeat("../", strings.Count(r.module, "/"))+helperModule)
	code := p.sample("route", "$HELPER", helper, "$CALLBACK", r.callback, "$DECLARATION", r.declaration)
	s.add(p.codeFile(r.module), p.translate(code+r.end))
	kind := fmt.Sprintf(`"type": %q`, vercel.V2Beta)
	if p.framework == svelteKit {
		kind = svelteKitTrigger(sampleGroup)
	}
	s.add(triggersFile, render("triggers", "$TYPE", kind, "$ROUTE", p.codeFile(r.module)))
	switch {
	case r.mount == "":
	case p.hasServer():
		s.Edits = append(s.Edits, fmt.Sprintf("In your server, import { processOrder } from %s, and before any body parser or login check add:\n  %s",
			p.codeFile(r.module), r.mount))
	default:
		s.add(p.codeFile("server"), p.translate(render(p.framework+"-server", "$ROUTE", p.importPath("./"+r.module))))
		if p.framework == hono {
			return p.missing("@hono/node-server")
		}
	}
	return nil
}
