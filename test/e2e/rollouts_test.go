package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// codeBlocks joins a Markdown text's code blocks by language.
func codeBlocks(text string) map[string]string {
	blocks := map[string]string{}
	for _, m := range regexp.MustCompile("(?s)```(\\w+)\n(.*?)```").FindAllStringSubmatch(text, -1) {
		blocks[m[1]] += m[2]
	}
	return blocks
}

// TestRolloutsPage runs the commands of docs/rollouts.md against the SDK's handlers.
//
//tier:processes
func TestRolloutsPage(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	page, err := os.ReadFile("../../docs/rollouts.md")
	if err != nil {
		t.Fatal(err)
	}
	type deployment struct{ id, manifest, runs string }
	for heading, deployments := range map[string][]deployment{
		"One URL":              {{"", "tercet.yaml", "[ran order 1]"}},
		"A URL per deployment": {{"dpl_1", "v1.yaml", "[ran order 2 ran order 1]"}, {"dpl_2", "v2.yaml", "[ran order 2]"}},
	} {
		t.Run(heading, func(t *testing.T) {
			_, section, _ := strings.Cut(string(page), "\n## "+heading)
			section, _, _ = strings.Cut(section, "\n## ")
			n, dir := harness.Start(t, harness.Options{Nodes: 1, Args: pushArgs}).Leader(), application(t, "express")
			blocks, files := codeBlocks(section), map[string]string{"vercel.json": codeBlocks(string(page))["json"]}
			var apps []*harness.Process
			for _, d := range deployments {
				url, app := serveApplication(t, dir, []string{"TERCET_URL=" + n.URL(), "DEPLOYMENT_ID=" + d.id}, "node", "rollout.js")
				files[d.manifest] = strings.ReplaceAll(regexp.MustCompile(`http://\S+`).ReplaceAllString(blocks["yaml"], url), "dpl_1", d.id)
				apps = append(apps, app)
			}
			for name, text := range files {
				if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			squeeze := func(s string) string { return strings.Join(strings.Fields(s), " ") }
			for _, step := range strings.Split(blocks["console"], "$ tercet ")[1:] {
				command, want, _ := strings.Cut(step, "\n")
				command = strings.NewReplacer("'", "", "-f ", "-f "+dir+"/").Replace(command)
				out, stderr, code := tercet(t, time.Minute, append(strings.Fields(command), "--server", n.URL())...)
				stderr = strings.ReplaceAll(stderr, " --server "+n.URL(), "") // the page uses the default cluster
				if !strings.Contains(squeeze(out+stderr), squeeze(want)) || want == "" && code != 0 {
					t.Fatalf("%s: exit %d\n%s%swant %s", command, code, out, stderr, want)
				}
			}
			c := client(t, n)
			advanceAndWait(t, c, time.Hour, time.Minute)
			for i, d := range deployments {
				if runs := fmt.Sprint(regexp.MustCompile(`ran order \w+`).FindAllString(apps[i].Log(), -1)); runs != d.runs {
					t.Errorf("%s: %s, want %s", d.manifest, runs, d.runs)
				}
			}
			if g := figures(t, c, "orders", "api_Sorders_Djs"); int(g.Acknowledged) != len(deployments) {
				t.Errorf("the group has %+v", g)
			}
			if list := runCLI(t, 0, "subscription list --server %s", n.URL()); strings.Count(list, "sub_") != 1 {
				t.Errorf("want one subscription:\n%s", list)
			}
		})
	}
}
