//go:build integration && !portable

package hosts

import "testing"

func TestNodesConfiguredByHand(t *testing.T) {
	onSite(t, func(s *site) {
		s.install(1, 2, 3, 4)
		const server = " tercet server --insecure --public-host '\\*' --data /var/lib/tercet --http 0.0.0.0:7300 " +
			"--peers n1=q1.example.com:7400,n2=q2.example.com:7400,n3=q3.example.com:7400 "
		const status = "tercet cluster status -o json --server 10.9.0.1:7300"
		s.fails("ssh q1 timeout 60"+server+"--node-id n1 --peer q1.example.com:7400", "resolves to 127.0.1.1", "/etc/hosts")
		for _, i := range []string{"1", "2", "3"} {
			s.start("n"+i, "ssh q"+i+server+"--node-id n"+i+" --peer 0.0.0.0:7400")
		}
		s.await(status, `"health":"ok"`)
		s.powerOff(2)
		s.await("tercet cluster replace n2 --server 10.9.0.1:7300", "can join now")
		s.start("n4", "ssh q4"+server+"--node-id n2 --peer 10.9.0.4:7400 --join q1.example.com:7400")
		s.await(status+" | grep 10.9.0.4:7400", `"health":"ok"`)
	})
}
