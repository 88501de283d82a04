//go:build integration && !portable

package hosts

import (
	"fmt"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/feature"
)

// TestUpgradePage upgrades a release's cluster as the manual says, beside a ledger, with a way back before and after finalizing.
func TestUpgradePage(t *testing.T) {
	for _, version := range []string{"0.9.0", "0.10.0", "0.11.0", "0.12.0"} {
		t.Run(version, func(t *testing.T) {
			onSiteOfRelease(t, version, func(s *site) { s.followUpgradePage(version) })
		})
	}
}

func (s *site) followUpgradePage(version string) {
	s.installPackage("released.deb", 1, 2, 3, 4)
	s.serveBucket()
	s.run(`cp "$RELEASED" bin/tercet
		tercet cluster init prod q1.example.com q2.example.com q3.example.com --valkey --backup s3://acme/tercet --backup-credentials hosts.key
		for i in 1 2 3; do ssh q$i.example.com sudo tercet setup <prod/n$i.bundle; done
		tercet cluster finish prod
		cp "$BINARY" bin/next; mv bin/next bin/tercet
		for i in 1 2 3 4; do scp -q tercet.deb q$i.example.com:; scp -q released.deb q$i.example.com:old.deb; done`)
	ledger := s.newApplication().startLedger()
	steps := strings.Split(s.commands("upgrading.md", "Steps"), "\n")
	if len(steps) != 5 {
		s.Fatalf("want five commands: %q", steps)
	}

	saved, earlier := ledger.advance(), s.backups(inS3)
	out := s.run(steps[0], "created backup")
	backup := s.expectBackups(inS3, earlier, 1)[len(earlier)]
	if !strings.Contains(out, backup) {
		s.Fatalf("want the ID %s", backup)
	}
	s.checkRestartRefuses(steps[1])
	s.run(steps[1], "n1 has restarted, and is in sync")
	s.checkFailedRestart(steps[1])

	goBack := s.commands("upgrading.md", "Go back")
	s.run(steps[2] + "\n" + steps[3])
	for _, i := range []int{1, 1, 2, 3} { // the second run finds the earlier package installed
		s.run(strings.ReplaceAll(goBack, "q1.", fmt.Sprintf("q%d.", i)), "is in sync")
		s.run(fmt.Sprintf("ssh q%d '/proc/$(%s)/exe version'", i, mainPID), version)
	}
	ledger.verify()
	for i := 3; i >= 1; i-- {
		s.run(strings.ReplaceAll(steps[2], "q2.", fmt.Sprintf("q%d.", i)), "is in sync")
	}
	s.run(steps[4], "in sync: ")
	s.run("tercet cluster status -o json --context prod | tr -d ' '", fmt.Sprintf(`"featureLevel":%d`, feature.Max))
	ledger.verify()

	// The other hosts' settings still have the address of the node that is replaced.
	s.powerOff(2)
	s.install(4)
	replace := strings.Split(s.commands("production.md", "Replace a dead node"), "\n")
	s.run(replace[0])
	s.fails(steps[1], "nothing was restarted")
	s.run(strings.Join(replace[1:], "\n") + "\n" + steps[1] + "\nssh q4.example.com sudo tercet restart")
	ledger.verify()

	// The release restores the backup that the new program has taken.
	s.powerOff(1, 3, 4)
	ledger.stop()
	s.installPackage("released.deb", 5, 6, 7)
	if version == "0.9.0" { // it has no `cluster restore`
		s.run(`"$RELEASED" backup restore ` + inS3 + " --identity prod/backup.key --data restored --id " + backup)
		return
	}
	s.run("tercet cluster restore prod q5.example.com q6.example.com q7.example.com --old-hosts-gone --id " + backup + `
		for i in 1 2 3; do ssh q$((i + 4)).example.com sudo tercet setup <prod/n$i.bundle; done
		tercet cluster finish prod`)
	restored := ledger.on(5, 6, 7).startLedger()
	restored.expectStored(saved)
	restored.stop()
}

// checkRestartRefuses checks that n1 keeps its process while its settings are wrong or another node is away.
func (s *site) checkRestartRefuses(restart string) {
	process := s.run("ssh q1" + mainPID)
	s.run("ssh q1 'echo TERCET_ZONE_TIMEOUT=soon >/etc/tercet/environment'")
	s.fails(restart, "nothing was restarted", "TERCET_ZONE_TIMEOUT")
	s.run("ssh q1 rm /etc/tercet/environment\nssh q3 systemctl stop tercet")
	s.fails(restart, "n3 at q3.example.com:7300", "--force")
	s.run("ssh q3 systemctl start tercet\ntercet cluster finish prod")
	if s.run("ssh q1"+mainPID) != process {
		s.Fatal("the node was restarted")
	}
	s.fails("ssh q4.example.com 'sudo apt install -y ./tercet.deb && sudo tercet restart'", "holds no member of a cluster")
}

// checkFailedRestart gives n1 settings that pass the check: with one it exits, and with the other it never joins.
func (s *site) checkFailedRestart(restart string) {
	s.run("ssh q1 'echo TERCET_VALKEY=0.0.0.0:7300 >/etc/tercet/environment'")
	s.fails(restart, "the node has exited", "address already in use", "To go back")
	s.run("ssh q1 rm /etc/tercet/environment\nip link set q2 down\nip link set q3 down")
	s.fails(restart+" --wait 3s", "this node is down", "no progress for 3s", "To go back")
	s.run("ip link set q2 up\nip link set q3 up\n" + restart + " --force\ntercet cluster finish prod")
}
