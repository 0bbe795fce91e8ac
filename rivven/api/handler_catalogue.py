"""The API table: one row for each Kafka API that this broker offers, with its permissions and handler.

A row also states its reach: whether it concerns data, a namespace, a tenant or the whole installation. An
API without a row is not offered, and ApiVersions lists exactly these rows.
"""

from __future__ import annotations

from functools import partial

from msgspec import Struct

from rivven.api import (
    acls,
    audit_events,
    authentication,
    cluster_admin,
    configs,
    consumer_groups,
    delegation_tokens,
    fetch,
    group_offsets,
    groups,
    metadata,
    offsets,
    produce,
    producers,
    quorum,
    quotas,
    replica_placement,
    scram_credentials,
    topic_partitions,
    topics,
    transaction_admin,
    transactions,
)
from rivven.api.api_table import UNAUDITED, Handler, Row, Table
from rivven.api.client_metrics.handlers import ClientMetricsHandlers, client_metrics_rows
from rivven.api.fetch_fast_path import prepare_fetch
from rivven.api.permissions import Reach
from rivven.api.produce_fast_path import prepare_produce
from rivven.api.share.api_table_rows import share_rows
from rivven.api.streams.api_table_rows import streams_rows
from rivven.protocol import messages as m
from rivven.protocol.api import APIS, TELEMETRY_APIS


class HandlerSet(Struct, frozen=True):
    """The handler objects that the rows of the API table call."""

    versions: authentication.VersionsHandler
    authentication: authentication.AuthenticationHandlers
    produce: produce.ProduceHandler
    fetch: fetch.FetchHandler
    offsets: offsets.OffsetHandlers
    metadata: metadata.MetadataHandler
    find_coordinator: groups.FindCoordinatorHandler
    group_admin: groups.GroupAdminHandlers
    groups: groups.GroupHandlers  # This field hides the module, so it must be its last use.
    consumer_groups: consumer_groups.ConsumerGroupHandlers
    share_groups: Handler
    streams_groups: Handler
    group_offsets: group_offsets.GroupOffsetHandlers
    topics: topics.TopicHandlers
    configs: configs.ConfigHandlers
    acls: acls.AclHandlers
    credentials: scram_credentials.CredentialHandlers
    tokens: delegation_tokens.DelegationTokenHandlers
    cluster: cluster_admin.ClusterHandlers
    placement: replica_placement.PlacementHandlers
    quorum: quorum.QuorumHandlers
    producers: producers.ProducerHandlers
    quotas: quotas.QuotaHandlers
    topic_partitions: topic_partitions.TopicPartitionsHandler
    transactions: transactions.TransactionHandlers
    transaction_admin: transaction_admin.TransactionAdminHandlers
    client_metrics: ClientMetricsHandlers | None = None


def build_table(handlers: HandlerSet) -> Table:
    """Build the API table. Raises ValueError if an offered API has no row or no audit declaration."""
    table = Table(
        [
            *_session_rows(handlers),
            *_data_rows(handlers),
            *_group_rows(handlers),
            *share_rows(handlers.share_groups),
            *streams_rows(handlers.streams_groups),
            *_transaction_rows(handlers),
            *_topic_rows(handlers),
            *_config_rows(handlers),
            *realm_rows(handlers),
            *_cluster_rows(handlers),
            *client_metrics_rows(handlers.client_metrics),
        ]
    )
    missing = [key.name for key in APIS if key not in table.rows and key not in TELEMETRY_APIS]
    if missing:
        raise ValueError(f"these Kafka APIs are offered without a handler: {', '.join(missing)}")
    silent = [
        row.key.name for key, row in table.rows.items() if (row.audited is None) is not (key in UNAUDITED)
    ]
    if silent:
        raise ValueError(
            f"these Kafka APIs do not declare how they are recorded in the audit trail: {', '.join(silent)}"
        )
    return table


def realm_rows(handlers: HandlerSet) -> list[Row]:
    """Returns the API table's entries that each tenant or namespace serves with handlers of its own."""
    return [*_security_rows(handlers), *_token_rows(handlers)]


def _session_rows(h: HandlerSet) -> list[Row]:
    rules = authentication.AUTHENTICATION_RULES
    return [
        Row(
            m.ApiVersionsRequest,
            Reach.OPEN,
            rules,
            h.versions.api_versions,
            failed=authentication.versions_failure,
        ),
        Row(
            m.SaslHandshakeRequest,
            Reach.OPEN,
            rules,
            h.authentication.sasl_handshake,
            failed=authentication.handshake_failure,
        ),
        Row(
            m.SaslAuthenticateRequest,
            Reach.OPEN,
            rules,
            h.authentication.sasl_authenticate,
            failed=authentication.authenticate_failure,
        ),
    ]


def _data_rows(h: HandlerSet) -> list[Row]:
    return [
        Row(
            m.ProduceRequest,
            Reach.DATA,
            produce.PRODUCE_RULES,
            start=h.produce.start,
            prepare=partial(prepare_produce, h.produce),
        ),
        Row(
            m.FetchRequest,
            Reach.DATA,
            fetch.FETCH_RULES,
            h.fetch.fetch,
            failed=fetch.fetch_failed,
            prepare_fetch=partial(prepare_fetch, h.fetch),
        ),
        Row(m.ListOffsetsRequest, Reach.DATA, offsets.LIST_OFFSETS_RULES, h.offsets.list_offsets),
        Row(
            m.OffsetForLeaderEpochRequest,
            Reach.DATA,
            offsets.OFFSET_FOR_LEADER_EPOCH_RULES,
            h.offsets.offset_for_leader_epoch,
        ),
        Row(
            m.MetadataRequest,
            Reach.DATA,
            metadata.METADATA_RULES,
            h.metadata.metadata,
            failed=metadata.metadata_failure,
        ),
    ]


def _group_rows(h: HandlerSet) -> list[Row]:
    return [
        Row(
            m.FindCoordinatorRequest,
            Reach.DATA,
            groups.FIND_COORDINATOR_RULES,
            h.find_coordinator.find_coordinator,
            failed=groups.find_coordinator_failed,
        ),
        Row(m.JoinGroupRequest, Reach.DATA, groups.JOIN_GROUP_RULES, h.groups.join_group),
        Row(m.SyncGroupRequest, Reach.DATA, groups.SYNC_GROUP_RULES, h.groups.sync_group),
        Row(m.HeartbeatRequest, Reach.DATA, groups.HEARTBEAT_RULES, h.groups.heartbeat),
        Row(m.LeaveGroupRequest, Reach.DATA, groups.LEAVE_GROUP_RULES, h.groups.leave_group),
        Row(
            m.ConsumerGroupHeartbeatRequest,
            Reach.DATA,
            consumer_groups.HEARTBEAT_RULES,
            h.consumer_groups.heartbeat,
        ),
        Row(
            m.ConsumerGroupDescribeRequest,
            Reach.DATA,
            consumer_groups.DESCRIBE_RULES,
            h.consumer_groups.describe,
        ),
        Row(m.DescribeGroupsRequest, Reach.DATA, groups.DESCRIBE_GROUPS_RULES, h.group_admin.describe_groups),
        Row(
            m.ListGroupsRequest,
            Reach.DATA,
            groups.LIST_GROUPS_RULES,
            h.group_admin.list_groups,
            failed=groups.list_groups_failed,
        ),
        Row(
            m.DeleteGroupsRequest,
            Reach.DATA,
            groups.DELETE_GROUPS_RULES,
            h.group_admin.delete_groups,
            audited=audit_events.DELETE_GROUPS,
        ),
        Row(
            m.OffsetCommitRequest,
            Reach.DATA,
            group_offsets.OFFSET_COMMIT_RULES,
            h.group_offsets.offset_commit,
        ),
        Row(
            m.OffsetFetchRequest,
            Reach.DATA,
            group_offsets.OFFSET_FETCH_RULES,
            h.group_offsets.offset_fetch,
            failed=group_offsets.offset_fetch_failed,
        ),
        Row(
            m.OffsetDeleteRequest,
            Reach.DATA,
            group_offsets.OFFSET_DELETE_RULES,
            h.group_offsets.offset_delete,
            audited=audit_events.OFFSET_DELETE,
        ),
    ]


def _transaction_rows(h: HandlerSet) -> list[Row]:
    admin = h.transaction_admin
    return [
        Row(
            m.AddPartitionsToTxnRequest,
            Reach.DATA,
            transactions.ADD_PARTITIONS_RULES,
            h.transactions.add_partitions,
        ),
        Row(m.AddOffsetsToTxnRequest, Reach.DATA, transactions.ADD_OFFSETS_RULES, h.transactions.add_offsets),
        Row(m.EndTxnRequest, Reach.DATA, transactions.END_TXN_RULES, h.transactions.end_txn),
        Row(
            m.TxnOffsetCommitRequest,
            Reach.DATA,
            transactions.TXN_OFFSET_COMMIT_RULES,
            h.transactions.txn_offset_commit,
        ),
        Row(
            m.WriteTxnMarkersRequest,
            Reach.OPERATOR,
            transaction_admin.WRITE_TXN_MARKERS_RULES,
            admin.write_markers,
            audited=audit_events.WRITE_TXN_MARKERS,
        ),
        Row(
            m.DescribeTransactionsRequest,
            Reach.DATA,
            transaction_admin.DESCRIBE_TRANSACTIONS_RULES,
            admin.describe,
        ),
        Row(
            m.ListTransactionsRequest,
            Reach.DATA,
            transaction_admin.LIST_TRANSACTIONS_RULES,
            admin.list_transactions,
            failed=transaction_admin.list_failed,
        ),
    ]


def _topic_rows(h: HandlerSet) -> list[Row]:
    return [
        Row(
            m.CreateTopicsRequest,
            Reach.DATA,
            topics.CREATE_TOPICS_RULES,
            h.topics.create_topics,
            audited=audit_events.CREATE_TOPICS,
        ),
        Row(
            m.DeleteTopicsRequest,
            Reach.DATA,
            topics.DELETE_TOPICS_RULES,
            h.topics.delete_topics,
            failed=topics.delete_topics_failed,
            audited=audit_events.DELETE_TOPICS,
        ),
        Row(
            m.CreatePartitionsRequest,
            Reach.DATA,
            topics.CREATE_PARTITIONS_RULES,
            h.topics.create_partitions,
            audited=audit_events.CREATE_PARTITIONS,
        ),
        Row(
            m.DeleteRecordsRequest,
            Reach.DATA,
            topics.DELETE_RECORDS_RULES,
            h.topics.delete_records,
            audited=audit_events.DELETE_RECORDS,
        ),
        Row(
            m.DescribeTopicPartitionsRequest,
            Reach.DATA,
            topic_partitions.DESCRIBE_TOPIC_PARTITIONS_RULES,
            h.topic_partitions.describe_topic_partitions,
            failed=topic_partitions.describe_topic_partitions_failed,
        ),
        Row(
            m.InitProducerIdRequest,
            Reach.DATA,
            producers.INIT_PRODUCER_ID_RULES,
            h.producers.init_producer_id,
            failed=producers.init_producer_id_failed,
        ),
        Row(
            m.DescribeProducersRequest,
            Reach.DATA,
            producers.DESCRIBE_PRODUCERS_RULES,
            h.producers.describe_producers,
        ),
    ]


def _config_rows(h: HandlerSet) -> list[Row]:
    return [
        Row(
            m.DescribeConfigsRequest,
            Reach.DATA,
            configs.DESCRIBE_CONFIGS_RULES,
            h.configs.describe_configs,
            failed=configs.describe_configs_failed,
        ),
        Row(
            m.AlterConfigsRequest,
            Reach.DATA,
            configs.ALTER_CONFIGS_RULES,
            h.configs.alter_configs,
            failed=configs.alter_configs_failed,
            audited=audit_events.ALTER_CONFIGS,
        ),
        Row(
            m.IncrementalAlterConfigsRequest,
            Reach.DATA,
            configs.INCREMENTAL_ALTER_CONFIGS_RULES,
            h.configs.incremental_alter_configs,
            failed=configs.incremental_alter_configs_failed,
            audited=audit_events.ALTER_CONFIGS,
        ),
        Row(
            m.ListConfigResourcesRequest,
            Reach.DATA,
            configs.LIST_CONFIG_RESOURCES_RULES,
            h.configs.list_config_resources,
        ),
    ]


def _security_rows(h: HandlerSet) -> list[Row]:
    return [
        Row(m.DescribeAclsRequest, Reach.NAMESPACE, acls.DESCRIBE_ACLS_RULES, h.acls.describe_acls),
        Row(
            m.CreateAclsRequest,
            Reach.NAMESPACE,
            acls.CREATE_ACLS_RULES,
            h.acls.create_acls,
            audited=audit_events.CREATE_ACLS,
        ),
        Row(
            m.DeleteAclsRequest,
            Reach.NAMESPACE,
            acls.DELETE_ACLS_RULES,
            h.acls.delete_acls,
            audited=audit_events.DELETE_ACLS,
        ),
        Row(
            m.DescribeClientQuotasRequest,
            Reach.NAMESPACE,
            quotas.DESCRIBE_CLIENT_QUOTAS_RULES,
            h.quotas.describe_client_quotas,
        ),
        Row(
            m.AlterClientQuotasRequest,
            Reach.NAMESPACE,
            quotas.ALTER_CLIENT_QUOTAS_RULES,
            h.quotas.alter_client_quotas,
            audited=audit_events.ALTER_CLIENT_QUOTAS,
        ),
        Row(
            m.DescribeUserScramCredentialsRequest,
            Reach.TENANT,
            scram_credentials.DESCRIBE_USER_SCRAM_CREDENTIALS_RULES,
            h.credentials.describe_user_scram_credentials,
        ),
        Row(
            m.AlterUserScramCredentialsRequest,
            Reach.TENANT,
            scram_credentials.ALTER_USER_SCRAM_CREDENTIALS_RULES,
            h.credentials.alter_user_scram_credentials,
            audited=audit_events.ALTER_USER_SCRAM_CREDENTIALS,
        ),
    ]


def _token_rows(h: HandlerSet) -> list[Row]:
    return [
        Row(
            m.CreateDelegationTokenRequest,
            Reach.TENANT,
            delegation_tokens.CREATE_DELEGATION_TOKEN_RULES,
            h.tokens.create_delegation_token,
            failed=delegation_tokens.create_failed,
            audited=audit_events.CREATE_DELEGATION_TOKEN,
        ),
        Row(
            m.RenewDelegationTokenRequest,
            Reach.TENANT,
            delegation_tokens.RENEW_DELEGATION_TOKEN_RULES,
            h.tokens.renew_delegation_token,
            failed=delegation_tokens.renew_failed,
            audited=audit_events.audit_token_by_secret("renew", h.tokens.id_of_secret),
        ),
        Row(
            m.ExpireDelegationTokenRequest,
            Reach.TENANT,
            delegation_tokens.EXPIRE_DELEGATION_TOKEN_RULES,
            h.tokens.expire_delegation_token,
            failed=delegation_tokens.expire_failed,
            audited=audit_events.audit_token_by_secret("expire", h.tokens.id_of_secret),
        ),
        Row(
            m.DescribeDelegationTokenRequest,
            Reach.TENANT,
            delegation_tokens.DESCRIBE_DELEGATION_TOKEN_RULES,
            h.tokens.describe_delegation_token,
            failed=delegation_tokens.describe_failed,
        ),
    ]


def _cluster_rows(h: HandlerSet) -> list[Row]:
    return [
        Row(
            m.DescribeClusterRequest,
            Reach.DATA,
            cluster_admin.DESCRIBE_CLUSTER_RULES,
            h.cluster.describe_cluster,
            failed=cluster_admin.describe_cluster_failed,
        ),
        Row(
            m.AlterReplicaLogDirsRequest,
            Reach.OPERATOR,
            cluster_admin.ALTER_REPLICA_LOG_DIRS_RULES,
            h.cluster.alter_replica_log_dirs,
        ),
        Row(
            m.DescribeLogDirsRequest,
            Reach.DATA,
            cluster_admin.DESCRIBE_LOG_DIRS_RULES,
            h.cluster.describe_log_dirs,
        ),
        Row(
            m.ElectLeadersRequest,
            Reach.OPERATOR,
            replica_placement.ELECT_LEADERS_RULES,
            h.placement.elect_leaders,
            audited=audit_events.ELECT_LEADERS,
        ),
        Row(
            m.AlterPartitionReassignmentsRequest,
            Reach.OPERATOR,
            replica_placement.ALTER_PARTITION_REASSIGNMENTS_RULES,
            h.placement.alter_partition_reassignments,
            audited=audit_events.ALTER_PARTITION_REASSIGNMENTS,
        ),
        Row(
            m.ListPartitionReassignmentsRequest,
            Reach.DATA,
            replica_placement.LIST_PARTITION_REASSIGNMENTS_RULES,
            h.placement.list_partition_reassignments,
        ),
        Row(m.DescribeQuorumRequest, Reach.OPERATOR, quorum.DESCRIBE_QUORUM_RULES, h.quorum.describe_quorum),
        Row(
            m.UpdateFeaturesRequest,
            Reach.OPERATOR,
            quorum.UPDATE_FEATURES_RULES,
            h.quorum.update_features,
            audited=audit_events.UPDATE_FEATURES,
        ),
        Row(
            m.UnregisterBrokerRequest,
            Reach.OPERATOR,
            quorum.UNREGISTER_BROKER_RULES,
            h.quorum.unregister_broker,
            audited=audit_events.UNREGISTER_BROKER,
        ),
    ]
