//go:build integration && !portable

package hosts

import (
	"strings"
	"testing"
)

func TestBackupToADirectoryAndRestore(t *testing.T) {
	onSite(t, func(s *site) {
		s.install(1, 2, 3)
		steps := strings.Replace(s.commands("production.md", "Set it up"), "--valkey --backup "+inS3+withHostsKey, "--backup /var/lib/nfs --backup-keep 30", 1)
		s.fails("ssh q1 mkdir /var/lib/nfs\n"+steps, "the timer's user cannot use", "permission denied")
		s.run("for i in 1 2 3; do ssh q$i install -d -o tercet /var/lib/nfs; done\n"+steps, "prod/first-backup")
		s.run(startBackup(2), "from node n1")
		s.run("ssh q2 'cat /etc/systemd/system/tercet-backup.service.d/*'", "ReadWritePaths=/var/lib/nfs")
		if out := s.run("ssh q2 systemd-analyze verify tercet.service tercet-backup.service tercet-backup.timer"); strings.Contains(out, "tercet") {
			s.Error("systemd-analyze has complaints")
		}
		if out := s.run("tercet token revoke app --context prod\ntercet cluster finish prod", "refuses prod/app.token"); strings.Contains(out, "TERCET_TOKEN") {
			s.Errorf("finish recommends a revoked token:\n%s", out)
		}
		s.fails("tercet send orders m --context prod --token-file prod/app.token", "no valid token")

		s.run(`tercet topic create kept --context prod
			ssh q1 systemctl start tercet-backup
			for i in 1 2 3; do ssh q$i 'systemctl stop tercet.service; rm -r /var/lib/tercet'; done
			scp prod/backup.key q1:
			ssh q1 "tercet backup restore --live /var/lib/nfs --identity backup.key --data /var/lib/tercet
				chown -R tercet: /var/lib/tercet; systemctl start --no-block tercet.service"`)
		s.await("tercet topic list --context prod", "kept")
		s.run(`ssh q3 'chown -R root /var/lib/nfs; rm /etc/tercet/backup.env'
			for i in 2 3; do
				tercet cluster replace n$i --dir prod; tercet cluster renew prod; ssh q$i.example.com sudo tercet setup <prod/n$i.bundle
			done
			ssh q3 cat /etc/tercet/backup.env
			rm -r prod/first-backup
			tercet cluster finish prod | tee finish.txt
			test ! -e prod/first-backup`, "this host cannot take backups", `BACKUP_KEEP="10000"`, "has no backup yet", "refuses prod/app.token")
		s.run(doctor, "none is recorded")
		s.run(`grep '^  tercet token' finish.txt | sh -e
			ssh q1 'chown -R tercet /var/lib/nfs; rm -r /var/lib/nfs/*; systemctl start tercet-backup'
			tercet cluster finish prod
			`+doctor, "The cluster is ready")
	})
}
