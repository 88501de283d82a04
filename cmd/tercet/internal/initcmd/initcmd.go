// Package initcmd is `tercet init`, which connects a Next.js or Express project to Tercet.
package initcmd

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/input/shell"
)

// Command returns `tercet init`.
func Command(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:     "init [DIRECTORY]",
		Short:   "Connect a Next.js or Express project",
		GroupID: cli.GroupRun,
		Long: `Writes a helper for @vercel/queue (lib/tercet.ts or .js) and a manifest (tercet.yaml), and prints the next
commands. A project without a queue trigger also gets a sample route and its trigger. No existing file is
changed, and no file holds a secret. docs/nextjs.md leads from here to production.`,
		Example: cli.Examples(`
			tercet init
			tercet init apps/shop
			tercet init -o json | jq -r '.files[].path'`),
		Args: cobra.MaximumNArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			dir := cmp.Or(cmp.Or(args...), ".")
			p, err := readProject(dir)
			if err != nil {
				return cli.Usage(err)
			}
			s, err := plan(p)
			if err != nil {
				return cli.Usage(err)
			}
			for i := range s.Files {
				if err := s.Files[i].write(p); err != nil {
					return err
				}
			}
			s.Next = s.nextCommands(p, dir, usesAnotherCluster(a))
			return a.Printf(s, "%s", s.text(p))
		},
	}
}

// usesAnotherCluster reports whether a command without --server may go elsewhere than to `tercet dev`.
func usesAnotherCluster(a *cli.App) bool {
	_, set := a.Getenv("TERCET_SERVER")
	contexts, err := a.LoadContexts()
	return set || err != nil || a.DefaultContext(contexts) != ""
}

func (s *scaffold) nextCommands(p *project, dir string, nameServer bool) (commands []string) {
	if dir != "." {
		commands = append(commands, shell.Line("cd", dir))
	}
	if missingOrOld := regexp.MustCompile(`^$|^[~^=]?0\.(\d|10)\b`); missingOrOld.MatchString(p.version("@vercel/queue")) {
		commands = append(commands, p.packageManager()+" add @vercel/queue@0.11")
	}
	dev := shell.Command("tercet dev --app %s", p.devURL())
	if s.triggers != vercelFile {
		dev += " --vercel-json " + shell.Word(s.triggers)
	}
	send := shell.Command("tercet send %s %s", s.topic, `{"id": 1}`)
	if nameServer {
		send += " --server http://127.0.0.1:7301"
	}
	return append(commands, dev+" -- "+shell.Line(p.startCommand()...), send)
}

func (s *scaffold) text(p *project) string {
	var b strings.Builder
	for _, f := range s.Files {
		fmt.Fprintf(&b, "%s %s", f.Change, f.Path)
		if f.Change == "kept" {
			b.WriteString(", which differs; to get a new one, move it away and run tercet init again")
		}
		b.WriteString("\n")
	}
	for _, edit := range s.Edits {
		fmt.Fprintf(&b, "\n%s\n", edit)
	}
	last := len(s.Next) - 1
	fmt.Fprintf(&b, `
Run the application with a local cluster:

  %s

Send it a message, in another terminal:

  %s

To deploy, select your cluster (see tercet context). Create a token and a signing secret once, and keep both:

  tercet token create %s --scope publish,receive
  export WEBHOOK_SECRET="whsec_$(openssl rand -base64 32)"

Start the application with TERCET_URL, TERCET_TOKEN and WEBHOOK_SECRET. Then, with its URL in APP_URL:

  tercet apply -f %s --prune
`, strings.Join(s.Next[:last], "\n  "), s.Next[last], shell.Word(p.source()), manifestFile)
	return b.String()
}
