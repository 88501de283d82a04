//go:build integration && !portable

package hosts

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// operatorIP is the address of the site's own network namespace.
const operatorIP = "10.9.0.100"

// A site is a network without a route out, seen from the operator's machine.
type site struct {
	*testing.T
	dir   string
	hosts map[int]*host
	// byAddress replaces the hosts' names in every command and expected text.
	byAddress bool
}

// onSite runs the calling test again as the first process of new namespaces, so that everything ends with it.
func onSite(t *testing.T, test func(*site)) { onSiteOfRelease(t, "", test) }

// onSiteOfRelease is onSite with a release's binary in $RELEASED and its package in released.deb, unless version is empty.
func onSiteOfRelease(t *testing.T, version string, test func(*site)) {
	dir := os.Getenv("SITE")
	if dir == "" || os.Getpid() != 1 {
		runInNamespaces(t, version)
		return
	}
	s := &site{T: t, dir: dir, hosts: map[int]*host{}}
	s.run(`mkdir -m 755 bin hosts nfs && cp "$BINARY" bin/tercet
		mount --bind bin /usr/local/bin
		(echo 127.0.0.1 localhost; for i in $(seq 9); do echo "10.9.0.$i q$i.example.com"; done) >etc-hosts
		mount --bind etc-hosts /etc/hosts
		mount --bind "$REPOSITORY/test/deploy/hosts/testdata/ssh_config" /etc/ssh/ssh_config
		[ ! -d ~root/.ssh ] || mount -t tmpfs hidden ~root/.ssh
		ssh-keygen -q -t ed25519 -N '' -f id_ed25519
		ip link set lo up
		ip link add name site address 02:00:00:00:00:01 up type bridge
		ip address add dev site ` + operatorIP + "/24")
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(s.try("tail -n 15 *.log"))
			s.logJournals()
		}
		s.powerOff(slices.Collect(maps.Keys(s.hosts))...)
	})
	test(s)
}

func (s *site) localize(text string) string {
	for i := 1; i <= 9 && s.byAddress; i++ {
		text = strings.ReplaceAll(text, fmt.Sprintf("q%d.example.com", i), fmt.Sprint("10.9.0.", i))
	}
	return text
}

func (s *site) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), harness.Patience(time.Minute))
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-ec", s.localize(script))
	cmd.Dir, cmd.WaitDelay = s.dir, time.Minute
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// run runs a script that must succeed and print the texts.
func (s *site) run(script string, texts ...string) string {
	s.Helper()
	return s.expect(true, script, texts)
}

func (s *site) fails(script string, texts ...string) string {
	s.Helper()
	return s.expect(false, script, texts)
}

func (s *site) expect(success bool, script string, texts []string) string {
	s.Helper()
	out, err := s.try(script)
	s.Logf("$ %s\n%s", s.localize(script), out)
	if success != (err == nil) {
		s.Fatalf("want success: %t; got %v", success, err)
	}
	for _, text := range texts {
		if !strings.Contains(out, s.localize(text)) {
			s.Fatalf("want %q", s.localize(text))
		}
	}
	return strings.TrimSpace(out)
}

// await repeats a script until it prints a text.
func (s *site) await(script, text string) {
	s.Helper()
	harness.Until(s, 20*time.Second, text, func() error {
		if out, _ := s.try(script); !strings.Contains(out, s.localize(text)) {
			return fmt.Errorf("%s prints:\n%s", script, out)
		}
		return nil
	})
}

func (s *site) start(name, script string) *harness.Process {
	return harness.StartProcess(s, filepath.Join(s.dir, name+".log"), s.dir, nil, "bash", "-ec", s.localize(script))
}

// serve returns the URL of an HTTP server on the operator's machine.
func (s *site) serve(h http.Handler) string {
	l, err := net.Listen("tcp", operatorIP+":0")
	s.check(err)
	server := &http.Server{Handler: h}
	s.Cleanup(func() { server.Close() })
	go server.Serve(l)
	return "http://" + l.Addr().String()
}

// commands returns the first shell block below a heading of the manual.
func (s *site) commands(page, heading string) string {
	text, err := os.ReadFile("../../../docs/" + page)
	s.check(err)
	_, section, _ := strings.Cut(string(text), "# "+heading+"\n")
	_, block, _ := strings.Cut(section, "```sh\n")
	block, _, found := strings.Cut(block, "\n```")
	if !found {
		s.Fatalf("%s has no commands under %q", page, heading)
	}
	return block
}

func (s *site) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}
