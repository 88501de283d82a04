package e2e

import (
	"bytes"
	"os"
	"testing"

	"tercet.dev/tercet/test/harness"
)

// A dependency that looks up methods by reflection, as text/template does, makes the linker keep every exported method. The binary then
// grows by almost half.
func TestLinkerPrunesUnusedMethods(t *testing.T) {
	t.Parallel()
	binary, err := os.ReadFile(harness.Binary(t))
	if err != nil {
		t.Fatal(err)
	}
	for method, used := range map[string]bool{"PutObject": true, "PutBucketWebsite": false} {
		if linked := bytes.Contains(binary, []byte("service/s3.(*Client)."+method)); linked != used {
			t.Errorf("the S3 client's %s is linked: %t, want %t; look for <ReflectMethod> in `go build -ldflags=-dumpdep`", method, linked, used)
		}
	}
}
