package trialnet

import "testing"

func TestAKilledValidatorCatchesUp(t *testing.T) {
	network := Up(t, "../network.toml")
	t.Log("RPC:", network.Env["TRIALNET_RPC"])

	network.Step(`kill = { nodes = ["validator-3"] }`)
	network.Step(`expect.progress = { blocks = 3, within = "60s" }`)
	network.Step(`heal = "all"`)
	network.Step(`expect.recovery = { within = "60s" }`)
}
