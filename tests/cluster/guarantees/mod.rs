//! What holds for the configuration on every node, however the nodes are arranged. Each guarantee
//! is one function that takes the topology. Members with followers run with the other tests, and
//! the other topologies are long trials.

mod configuration;
pub mod topology;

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
            crate::guarantees::configuration::$guarantee(super::Topology::$topology);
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
            the_admin_api_needs_a_token_on_every_node
        );
    };
}

/// Without followers, `replicas` and the tests of PostgreSQL have the loss of data, and each node
/// checks a change by itself.
macro_rules! check_followers {
    ($topology:ident, $marks:tt) => {
        check!(
            $topology,
            $marks,
            a_follower_that_lacks_a_change_is_named,
            followers_keep_the_last_copy_until_it_is_taken_over,
            followers_keep_the_last_copy_until_it_is_discarded,
            a_change_that_followers_cannot_run_is_rejected_by_name
        );
    };
}

mod members_with_followers {
    check_all_nodes!(MembersWithFollowers, []);
    check_followers!(MembersWithFollowers, []);
    check!(
        MembersWithFollowers,
        [],
        followers_leave_a_member_that_is_cut_off
    );
}

mod long {
    use super::Topology;

    mod members {
        check_all_nodes!(Members, [ignore = "takes minutes"]);
    }

    mod hybrid {
        check_all_nodes!(Hybrid, [ignore = "takes minutes"]);
        check_followers!(Hybrid, [ignore = "takes minutes"]);
    }

    mod postgres {
        check_all_nodes!(Postgres, [ignore = "takes minutes, needs postgres"]);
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
        check!(
            PostgresWithFollowers,
            [ignore = "takes minutes, needs postgres"],
            followers_leave_a_member_that_is_cut_off
        );
    }
}
