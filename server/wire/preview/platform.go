package preview

import "fmt"

// ownClusterVariable is "true" in a preview that shares no cluster with production.
const ownClusterVariable = "TERCET_OWN_CLUSTER"

// platformSigns are the variables by which Vercel, Netlify and Render mark a preview.
var platformSigns = [][2]string{{"VERCEL_ENV", "preview"}, {"CONTEXT", "deploy-preview"}, {"CONTEXT", "branch-deploy"}, {"IS_PULL_REQUEST", "true"}}

// CheckUnnamed returns an error if an environment without Variable is a preview's, which would use production's topics.
func CheckUnnamed(getenv func(string) (string, bool)) error {
	if own, _ := getenv(ownClusterVariable); own == "true" {
		return nil
	}
	for _, sign := range platformSigns {
		if value, _ := getenv(sign[0]); value == sign[1] {
			return fmt.Errorf("%s is %s, and this preview would use production's topics: set %s to a name for it, or %s=true if production has another cluster",
				sign[0], value, Variable, ownClusterVariable)
		}
	}
	return nil
}
