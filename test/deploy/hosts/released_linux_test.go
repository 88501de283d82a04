//go:build integration && !portable

package hosts

import (
	"strings"
	"testing"
)

// TestReleasedSetupKeepsWorking sets up a cluster with 0.9.0, and upgrades the program on all machines. The operator's
// directory, its bundles and the hosts' files then serve for a backup, a renewal and a replacement.
func TestReleasedSetupKeepsWorking(t *testing.T) {
	onSiteOfRelease(t, "0.9.0", func(s *site) {
		s.boot(1, 2, 3, 4)
		s.run(`cp "$RELEASED" bin/tercet
			tercet version
			tercet cluster init prod q1.example.com q2.example.com q3.example.com --valkey --backup /var/lib/nfs
			for i in 1 2 3 4; do ssh q$i.example.com install -d -o tercet /var/lib/nfs; done
			for i in 1 2 3; do ssh q$i.example.com sudo tercet setup <prod/n$i.bundle; done
			cp -r prod founding
			tercet cluster finish prod
			tercet send orders kept --context prod
			tercet cluster renew prod
			cp -r prod renewals
			ssh q1.example.com 'echo push-allow: 10.9.0.0/24 >>/etc/tercet.yaml'`, "0.9.0")

		s.run(`cp "$BINARY" bin/next; mv bin/next bin/tercet`)
		for _, host := range []string{"q1.example.com", "q2.example.com", "q3.example.com"} {
			s.run("ssh " + host + ` 'systemctl stop tercet.service; systemctl start --no-block tercet.service'
				tercet cluster finish prod`)
		}
		s.run("ssh q2.example.com"+timer, "created backup")
		s.run("ssh q2.example.com tercet backup verify /var/lib/nfs --identity $SITE/prod/backup.key", "verified 1 backup")

		// The release's bundles: setup recognises its files, and the user's change.
		s.run("ssh q1.example.com sudo tercet setup <founding/n1.bundle", "keeping your version of /etc/tercet.yaml")
		if out := s.run("ssh q3.example.com sudo tercet setup <founding/n3.bundle"); strings.Contains(out, "your version") {
			s.Error("setup takes a file of the release for an edited one")
		}
		s.run("ssh q3.example.com sudo tercet setup <renewals/n3.bundle", "has its new certificate")
		s.fails("ssh q3.example.com sudo tercet setup <founding/n3.bundle", "older than")

		s.run(s.commands("production.md", "Renew the certificates"))
		s.await("openssl s_client -connect q3.example.com:7300 </dev/null", s.run("ssh q3.example.com cat /etc/tercet/tls.crt"))
		s.fails("ssh q3.example.com sudo tercet setup <renewals/n3.bundle", "older than")

		s.powerOff("q2.example.com")
		s.run(s.commands("production.md", "Replace a dead node"))
		s.run(`tercet receive orders --group g --server https://q4.example.com:7300 --ca prod/ca.pem --token-file prod/app.token`, "kept")
		s.run(`REDISCLI_AUTH=$(cat prod/valkey.password) valkey-cli -h q4.example.com --tls --cacert prod/ca.pem XLEN orders`, "1")
	})
}
