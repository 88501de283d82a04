//go:build !portable

package deploy

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const (
	// nodeIP is also the first Service address, at which pods look for the API. That saves a kube-proxy.
	nodeIP = "10.70.0.1"
	// api is where kubectl proxy listens.
	api = "http://127.0.0.1:8001/api/v1"
)

// startKubernetes starts a cluster of one node on the containerd of startDocker, with these of Docker's images.
func startKubernetes(t *testing.T, images ...string) {
	selfSign(t, inSandbox("api"))
	writeFile(t, inSandbox("users.csv"), adminToken+",test,test,system:masters\n")
	daemon(t, "etcd --unsafe-no-fsync")
	daemon(t, `kube-apiserver --etcd-servers=http://127.0.0.1:2379 --secure-port=443 --tls-cert-file=api.crt --tls-private-key-file=api.key
		--token-auth-file=users.csv --authorization-mode=RBAC --kubelet-preferred-address-types=InternalIP
		--service-account-issuer=test --service-account-signing-key-file=api.key --service-account-key-file=api.crt`,
		"--advertise-address="+nodeIP, "--service-cluster-ip-range="+nodeIP+"/24")
	command(t, "kubectl config set-cluster test --server https://"+nodeIP+" --certificate-authority", inSandbox("api.crt"))
	command(t, "kubectl config set-credentials test --token", adminToken)
	command(t, "kubectl config set-context test --cluster test --user test")
	command(t, "kubectl config use-context test")
	command(t, docker+"save -o "+inSandbox("images.tar")+" "+busybox, images...)
	command(t, "ctr --namespace k8s.io images import", inSandbox("images.tar"))
	await(t, "ok", "kubectl get --raw /readyz")

	kubeconfig := "--kubeconfig=" + inSandbox(".kube/config")
	daemon(t, "kubectl proxy")
	daemon(t, "kube-scheduler --leader-elect=false --secure-port=0", kubeconfig)
	daemon(t, "kube-controller-manager --leader-elect=false --secure-port=0 --root-ca-file=api.crt --flex-volume-plugin-dir=plugins", kubeconfig)
	daemon(t, "kubelet --hostname-override=worker --node-ip="+nodeIP, kubeconfig, "--root-dir="+inSandbox("kubelet"), "--config="+configFile(t, "kubelet.yaml"))
	await(t, " Ready", "kubectl get nodes")
	daemon(t, "coredns -conf", configFile(t, "Corefile"))
}

// addVolumes offers empty local volumes to any claim.
func addVolumes(t *testing.T, count int) {
	const volume = `---
kind: PersistentVolume
apiVersion: v1
metadata: {generateName: local-}
spec:
  local: {path: %q}
  accessModes: [ReadWriteOnce]
  capacity: {storage: 100Gi}
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions: [{key: kubernetes.io/os, operator: In, values: [linux]}]
`
	var manifests strings.Builder
	for range count {
		dir, err := os.MkdirTemp(*sandboxDir, "volume")
		check(t, err)
		fmt.Fprintf(&manifests, volume, dir)
	}
	create(t, manifests.String())
}

func create(t *testing.T, manifests string) {
	file := filepath.Join(t.TempDir(), "manifests.yaml")
	writeFile(t, file, manifests)
	command(t, "kubectl create -f", file)
}

// selfSign writes prefix.crt and prefix.key, for nodeIP and the names.
func selfSign(t *testing.T, prefix string, names ...string) {
	alternatives := strings.Join(append([]string{"IP:" + nodeIP}, names...), ",DNS:")
	command(t, "openssl req -x509 -noenc -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /O=test",
		"-addext", "subjectAltName="+alternatives, "-out", prefix+".crt", "-keyout", prefix+".key")
}
