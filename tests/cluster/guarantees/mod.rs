//! What holds for the configuration on every node, however the nodes are arranged. Each guarantee
//! is one function that takes the topology. Members with followers run with the other tests, and
//! the other topologies are long trials.

mod configuration;
mod maintenance;
mod once;
mod quotas;
pub mod topology;

use configuration::*;
use maintenance::*;
use once::*;
use quotas::*;
use topology::Topology;

/// Declares a test for each of these guarantees in one topology.
macro_rules! check {
    ($topology:ident, $marks:tt, $($guarantee:ident),+) => {
        $(check!(@one $topology, $marks, $guarantee);)+
    };
    (@one $topology:ident, [$($mark:meta)?], $guarantee:ident) => {
        #[test]
        $(#[$mark])?
        fn $guarantee() {
            crate::guarantees::$guarantee(super::Topology::$topology);
        }
    };
}

macro_rules! check_all_nodes {
    ($topology:ident, $marks:tt) => {
        check!(
            $topology,
            $marks,
            a_change_is_in_effect_wherever_its_response_says,
            a_node_that_returns_rejects_a_revoked_key_although_a_member_hangs,
            a_silent_member_gives_back_no_used_quota,
            the_admin_api_needs_a_token_on_every_node
        );
    };
}

/// Without followers, `replicas` and the tests of PostgreSQL have the loss of data.
macro_rules! check_followers {
    ($topology:ident, $marks:tt) => {
        check!(
            $topology,
            $marks,
            a_follower_that_lacks_a_change_is_named,
            followers_keep_the_last_copy_until_it_is_taken_over,
            followers_keep_the_last_copy_until_it_is_discarded,
            a_revocation_that_a_restore_has_lost_stays_in_effect,
            a_change_that_other_nodes_cannot_run_is_rejected_by_name,
            an_upgrade_of_a_member_fails_no_request_on_its_followers
        );
    };
}

/// These need nodes that can write, which data planes can't.
macro_rules! check_claims {
    ($topology:ident, $marks:tt) => {
        check!(
            $topology,
            $marks,
            an_approved_call_runs_once_even_in_a_partition,
            a_users_token_is_refreshed_once_and_ends_everywhere,
            a_code_is_redeemed_once_even_in_a_partition
        );
    };
}

/// These need followers with a choice of members.
macro_rules! check_moves {
    ($topology:ident, $marks:tt) => {
        check!(
            $topology,
            $marks,
            followers_leave_a_member_that_is_cut_off,
            followers_leave_a_member_that_drains_and_no_request_fails,
            followers_spread_out_again_after_a_restart
        );
    };
}

mod members_with_followers {
    check_all_nodes!(MembersWithFollowers, []);
    check_followers!(MembersWithFollowers, []);
    check_moves!(MembersWithFollowers, []);
    check_claims!(MembersWithFollowers, []);
    check!(
        MembersWithFollowers,
        [],
        a_limit_without_a_policy_is_shared_and_syncs_without_a_difference,
        the_counts_of_a_split_outlive_its_oldest_route,
        a_session_works_on_the_next_node,
        a_token_works_on_the_next_node
    );
}

mod long {
    use super::Topology;

    mod members {
        check_all_nodes!(Members, [ignore = "takes minutes"]);
        check_claims!(Members, [ignore = "takes minutes"]);
        check!(
            Members,
            [ignore = "takes minutes"],
            a_limit_without_a_policy_is_shared_and_syncs_without_a_difference,
            a_session_works_on_the_next_node,
            a_token_works_on_the_next_node,
            a_change_that_other_nodes_cannot_run_is_rejected_by_name
        );
    }

    mod hybrid {
        check_all_nodes!(Hybrid, [ignore = "takes minutes"]);
        check_followers!(Hybrid, [ignore = "takes minutes"]);
        check!(
            Hybrid,
            [ignore = "takes minutes"],
            a_limit_without_a_policy_is_shared_and_syncs_without_a_difference,
            the_counts_of_a_split_outlive_its_oldest_route,
            waiting_covers_the_followers_of_a_member_that_has_just_restarted
        );
    }

    mod postgres {
        check_all_nodes!(Postgres, [ignore = "takes minutes, needs postgres"]);
        check_claims!(Postgres, [ignore = "takes minutes, needs postgres"]);
        check!(
            Postgres,
            [ignore = "takes minutes, needs postgres"],
            a_session_works_on_the_next_node,
            a_token_works_on_the_next_node,
            a_change_that_other_nodes_cannot_run_is_rejected_by_name
        );
    }

    mod postgres_with_followers {
        check_all_nodes!(
            PostgresWithFollowers,
            [ignore = "takes minutes, needs postgres"]
        );
        check_followers!(
            PostgresWithFollowers,
            [ignore = "takes minutes, needs postgres"]
        );
        check_claims!(
            PostgresWithFollowers,
            [ignore = "takes minutes, needs postgres"]
        );
        check_moves!(
            PostgresWithFollowers,
            [ignore = "takes minutes, needs postgres"]
        );
        check!(
            PostgresWithFollowers,
            [ignore = "takes minutes, needs postgres"],
            a_session_works_on_the_next_node
        );
    }
}
