//go:build integration && !portable

package hosts

import (
	"fmt"
	"strings"
	"testing"
)

const restoreHeading = "Restore a lost cluster"

// restoreFromS3 loses the cluster on q1, q3 and q7. Its newest backup has an earlier key, and its access key is revoked.
func (s *site) restoreFromS3(b *bucket, ledger *ledger) {
	expectPush := s.subscribe()
	saved := ledger.advance()
	s.backUpNextDay(1)
	lost := s.backups(inS3)
	s.run(change("--new-backup-key") + "\nssh q3 cat /etc/tercet/backup.token >n3.token")

	restore := s.commands("production.md", restoreHeading)
	s.powerOff(1, 7)
	s.fails(restore, "still runs at q3.example.com")
	s.powerOff(3)
	ledger.stop()
	b.revoke("second")
	s.writeAccessKey("third")
	s.install(4, 5, 6)
	s.allowPushes(4, 5, 6)
	s.run("tercet cluster change prod --backup-credentials third.key")
	s.run(restore, "q4.example.com restores backup "+lost[len(lost)-1], "/etc/tercet/environment",
		"the destination has 6 backups", "The cluster is ready")
	s.checkRestored(ledger, saved)
	s.fails("tercet topic list --context prod --token-file n3.token", "no valid token")
	s.expectBalancerName(4, 5, 6)
	expectPush()

	all := s.expectBackups(inS3, lost, 1)
	s.run("head -n 1 prod/backup.key >newest.key\ntercet backup verify "+inS3+" --identity newest.key --id "+all[len(lost)], "verified 1 backup")
	for i := 4; i <= 6; i++ {
		s.backUpNextDay(i)
	}
	all = s.expectBackups(inS3, all, 3)
	s.run(change("--backup-keep 2")+"\n"+startBackup(5), "skipped: backup")
	s.expectBackups(inS3, append(lost[len(lost)-2:], all[len(all)-2:]...), 0)

	s.powerOff(4, 5, 6)
	s.fails(restore, "holds backups of 2 clusters", "--id "+all[len(all)-1])
}

func TestRestoreFromADirectory(t *testing.T) {
	onSite(t, func(s *site) {
		const dest, mounted = "nfs/tercet", "/mnt/backups/tercet"
		s.install(1, 2, 3)
		s.run("ssh q1 install -d -o tercet " + mounted)
		s.run(strings.Replace(s.commands("production.md", "Set it up"), inS3+withHostsKey, mounted, 1) + "\nrm -r prod/first-backup")
		ledger := s.newApplication().startLedger()
		s.run(startBackup(2), "created backup")
		saved := ledger.advance()
		s.backUpNextDay(3)
		lost := s.expectBackups(dest, nil, 2)
		s.powerOff(1, 2, 3)
		ledger.stop()

		// Without the mount, the first host must not start an empty cluster.
		restore := s.commands("production.md", restoreHeading)
		s.install(4, 5, 6)
		s.run("ssh q4 mount -t tmpfs unmounted /mnt/backups")
		s.fails(restore, mounted)
		s.fails("ssh q4 systemctl is-enabled tercet", "disabled")
		s.run("ssh q4 umount /mnt/backups")

		// A host that is in no bundle must not start a second cluster.
		s.install(7)
		s.fails("ssh q7.example.com sudo tercet setup <prod/n1.bundle", "restores the cluster on q4.example.com", "--ignore-address")

		s.run(restore, "picks the newest backup", "n1 has restored backup "+lost[1], "The cluster is ready")
		s.checkRestored(ledger, saved)
		s.expectBackups(dest, lost, 1)
		s.run("tercet backup verify "+dest+" --identity prod/backup.key\ntest ! -e prod/first-backup", "verified 3 backups")
	})
}

// checkRestored checks that the cluster on q4, q5 and q6 is like a new one, also after a power cut, and that the lost
// cluster's application finds the writes from before the backup.
func (s *site) checkRestored(lost *ledger, saved writes) {
	s.await("ssh q4 journalctl -o cat -u tercet-backup", "Finished tercet-backup.service") // which setup has started
	ledger := lost.on(4, 5, 6).startLedger()
	defer ledger.stop()
	ledger.expectStored(saved)
	s.expectServices(4, 5, 6)
	s.expectNoSecrets("")
	s.run(`test -z "$(find prod -name '*.bundle' -o -name pending)"`)
	s.checkChecklist(6)

	s.powerOff(4, 5, 6)
	s.boot(4, 5, 6)
	s.expectServices(4, 5, 6)
	s.run("tercet cluster finish prod")
	ledger.verify()
	for i := 4; i <= 6; i++ {
		s.run(startBackup(i), "skipped: backup")
		s.expectNoFailedUnit(i)
	}
}

func (s *site) expectNoFailedUnit(i int) {
	s.Helper()
	if s.run(fmt.Sprintf("ssh q%d systemctl list-units --failed --no-legend 'tercet*'", i)) != "" {
		s.Errorf("a unit has failed on q%d", i)
	}
}
