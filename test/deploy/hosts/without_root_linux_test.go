//go:build integration && !portable

package hosts

import (
	"regexp"
	"testing"

	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/internal/testing/testcert"
)

func TestOwnCertificatesWithoutRoot(t *testing.T) {
	onSite(t, func(s *site) {
		s.install(1, 2, 3)
		ca := testcert.New(t, t.TempDir())
		issue := func(host string) string {
			pair := ca.Issue(host, host)
			return " --tls-cert " + shell.Word(pair.CertFile) + " --tls-key " + shell.Word(pair.KeyFile)
		}
		s.run("tercet cluster init prod q1.example.com q2.example.com q3.example.com --tls-ca " + ca.CertFile +
			issue("q3.example.com") + issue("q1.example.com") + issue("q2.example.com"))
		const setup = ` 'mkdir -p "a b"; cd "a b"; tercet setup' `
		var backup string
		for _, i := range []string{"1", "2", "3"} {
			asUser := "ssh 10.9.0." + i + " "
			out := s.run(asUser + setup + "<prod/n" + i + ".bundle")
			printed := regexp.MustCompile(`(?m)^  .*`).FindAllString(out, -1)
			s.start("n"+i, asUser+"sh <<'END'\n"+printed[0]+"\nEND")
			backup = asUser + "sh <<'END'\n" + printed[1] + "\nEND"
		}
		s.run("tercet cluster finish prod\n" + doctor)
		s.run(backup, "created backup")
		s.run(backup, "skipped")
		s.run("tercet cluster renew prod" + issue("*.example.com") + "\nssh q1.example.com" + setup + "<prod/n1.bundle")
		s.await("openssl s_client -connect q1.example.com:7300 </dev/null | openssl x509 -text", "DNS:*.example.com")
		s.fails("ssh q1.example.com sudo tercet setup <prod/n1.bundle", "was not set up for that node")
	})
}
