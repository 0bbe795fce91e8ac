"""Released nodes forward commands by the names of their types, so a renamed class keeps its name there."""

import pytest
from msgspec import msgpack

from rivven.cluster.metadata.forwarding import known_types, pack, unpack

RELEASED = """
AclBinding AclFilter AclsAdded AclsRemoved AdmitNode AdoptSourceId AdvanceFence AllowPlainObjects
AlterBrokerConfigs AlterClientMetrics AlterGroupConfigs AlterQuotas AlterScram AlterSynced AlterTopicConfigs
AlterUser AuditHeadKept AuditKey BeginEnding Bridge BridgeAuthor BridgeDropped BrokerConfigsChanged
CancelErasure Caveats ChangeBridge ChangeNamespace ChangeRules ChangeTenant ChangeWasm ChooseReplicas
ClaimKeys ClientMetricsChanged ClusterChanged ClusterInitialised ComparedLogs Conditional ConfigChange
ConfigureSubject Consent ContextCounted CopiedSchemas CopySchemas CreateAcls CreateBridge CreateNamespace
CreatePartitions CreateTenant CreateTopic DataRule DeadLetterWriter DeleteAcls DeleteBridge DeleteIssuer
DeleteRole DeleteSomeTopics DeleteTopic DeleteTransform DeleteVersions DeployTransform Deployed Deployment
DetectPii DrainNode DropRealm DynamicRole ElectLeaders ElectLongestLogs ElectUncleanly Ending EndingDone
EnrolNode ErasedRange ErasedTopic ErasureDropped ErasureOrder ErasureReport ErasureStatus ExpireToken
ExportDropped ExportTopic FailReplicas FenceAdvanced FenceNode FinishEnding FitMinimums FolderGivenUp
FolderGone FolderUsed ForMirror FormerKeks FormerName GiveOrder GrantRole GroupConfigsChanged HandOverGroups
HoldRemoteKey IdpIssuer IdpIssuerDeleted ImportDropped ImportTopic InRealm Inherited InitialiseCluster
Invitation IssueToken KeepAuditHead KeepAuditKey KeptTopic KeyOrder ListedTopic Location LogEnd MarkStep
MaskField MemberKeys Mirror MirrorCheckpoint MirrorDropped MirrorGap MoveBridge MoveOrigin Namespace
NarrowMasked Node NodeChanged NodeRejected NodeRemoved NoteInput NoteOwnerGroups NoteSweep NoteTombstones
NoteTrailCopy Operation OrderDropped OrderErasure OrderPart OwnerGroups PartitionResealed PartitionsAdded
PatternType Permission Permit Placed PlanBasis Precondition Principal ProducerIdsReserved PurgeReplicas
PurgeTopic PutDataRules PutIssuer PutRole QuotaAlteration QuotasChanged ReadInput RealmDropped RealmEvent
RealmsCounted Reassign RecordTokenUses RecoverCluster RegisterNode RegisterSchema ReleaseRemoteKey
RemoteKeyState RemoveAcls RemoveNode RenewRemoteKey RenewToken ReplaceNode ReportErasure ReportPart
ReportShards ReportTransform ReserveProducerIds ResourceType RestoreTopic RetireSavedKeks ReviveMirror
Revocation RevocationsDropped RevocationsStored Revoke RevokeRole RevokeToken RevokeTokensOf RoleDeleted
RoleGranted RolePut RoleRevoked RotateSigningKey RotateToken Row RulesRevision SavedKek SchemaReference
SchemaRetired ScramDeleted ScramDeletion ScramMechanism ScramUpserted ScramUpsertion ScramVerifier SetMarked
SetSubjectMode SetUpTenant SettleRows SeverityAction ShardsCleared ShareSecret SharedSecret SigningGenerations
Sizing SkipSchemaIds StartErasure StopMirror StoreLosses StoreScram StoredSchema SubjectSettings
SubjectVersion SyncedChange TakeBack Tenant TenantOrder TextPattern Token TokenOrigin TokenSecret TokenStored
TokensForgotten TokensUsed Topic TopicConfigsChanged TopicCreated TopicDeleted TopicExport TopicHolders
TopicImport TopicRenamed TopicSized TrailCopy Transform TransformDropped UpgradeCluster UseFolder
UserForgotten UserSettings UserSettingsChanged Validate VersionRemoved WasmDropped WasmModule WasmPiece
WasmRevocation WasmSuccession WasmVendor WatchTrims WithdrawExport WithdrawImport
"""


def test_metadata_command_names_sent_by_released_nodes_are_all_still_understood() -> None:
    assert not set(RELEASED.split()) - known_types().keys()


@pytest.mark.parametrize(
    "released",
    [
        ["Row", {"replicas": ["tuple", [1]], "synced": ["tuple", [1]], "leader": 1}],
        ["TokenSecret", {"digest": b"d", "key_id": "k", "verifiers": ["tuple", []]}],
    ],
)
def test_renamed_metadata_command_is_sent_to_other_nodes_under_its_released_name(
    released: list[object],
) -> None:
    sent = msgpack.encode(released)
    assert pack(unpack(sent)) == sent
